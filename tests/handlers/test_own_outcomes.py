"""Records that a batch handler settles itself."""

import pytest

from holdfast import Record, Retry


@pytest.mark.parametrize("is_async", [True, False], ids=["async", "thread"])
@pytest.mark.parametrize("ordering", ["none", "key", "partition"])
async def test_a_split_batch_leaves_out_the_records_that_the_handler_has_settled(test, ordering, is_async):
    test.create_topic("mails", 1)
    for number in range(10):
        await test.publish("mails", b"", key=str(number))
    sent = []

    def send(records: list[Record]) -> None:
        for record in records:
            if record.offset == 8:
                raise ConnectionError
            sent.append(record.offset)
            if record.offset == 2 and ordering != "partition":
                record.reject("no address")
            else:
                record.ack()

    async def send_async(records: list[Record]) -> None:
        send(records)

    options = {"ordering": ordering, "batch": 10, "max_wait": 5, "retry": Retry(attempts=1)}
    test.subscriber("mails", group="g", dead_letter="dead", **options)(send_async if is_async else send)
    await test.advance(60)
    assert sorted(sent) == [0, 1, 2, 3, 4, 5, 6, 7, 9]
