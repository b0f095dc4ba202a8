"""An erase stores its position while it searches a slow disk, or its caller would give up."""

from itertools import pairwise

from holdfast.cluster.erasure import search


async def test_a_search_that_finds_nothing_stores_its_position_every_few_seconds(client, test, monkeypatch):
    await client.create_topic("t", partitions=1)
    for key in ["other"] * 40 + ["ada"]:
        await client.publish("t", b"x", key=key)
    read, encode, stored_at = search.read_decoded, search.Search.encode, [test.clock.time()]

    def read_slowly(*arguments):
        test.clock.move(test.clock.time() + 0.25)
        return read(*arguments)

    def note_step(*arguments):
        stored_at.append(test.clock.time())
        return encode(*arguments)

    monkeypatch.setattr(search, "SLICE_RECORDS", 40)
    monkeypatch.setattr(search, "read_decoded", read_slowly)
    monkeypatch.setattr(search.Search, "encode", note_step)
    assert (await client.erase("t", "ada")).records == 1
    assert 1 < max(after - before for before, after in pairwise(stored_at)) < 3
    assert [record.key async for record in client.replay("t")] == [b"other"] * 40
