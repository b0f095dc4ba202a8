"""`holdfast where` judges a record by what its group did with it after the last seek."""

import pytest

from holdfast import RejectRecord


@pytest.mark.parametrize(
    ("to", "is_fixed", "stage", "letter"),
    [(0, True, "done", None), (0, False, "dead", 1), (1, True, "dead", 0)],
)
async def test_a_letter_counts_unless_a_seek_brought_its_record_again(
    client, test, to, is_fixed, stage, letter
):
    await client.create_topic("t", partitions=1)
    fails = True

    @test.subscriber("t", group="g", dead_letter="dead")
    async def handle(_: bytes):
        if fails:
            raise RejectRecord("a bug")

    await test.publish("t", b"x")
    await test.settle()
    fails = not is_fixed
    await client.seek_group("g", "t", to)
    await test.advance(5)
    (found,) = (await client.find_record("t", 0, 0)).groups
    assert (found.stage, found.caveat, found.dead_letter and found.dead_letter[2]) == (stage, None, letter)
