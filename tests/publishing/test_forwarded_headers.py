"""A program in another language may pass on the headers of a record that it has received."""

import pytest

from holdfast import GroupDefinition, Nack
from holdfast.client.model import inputs
from holdfast.headers import LATE, ROUTE


@pytest.fixture
async def copy(client, test, monkeypatch):
    """Return a copy that was redriven to the group `billing`."""
    for topic in ("t", "dead"):
        await client.create_topic(topic, partitions=1)
    await client.create_group("billing", GroupDefinition(topics="t", dead_letter="dead"))
    await client.publish("t", "first", headers={"tenant": "7"})
    (failed,) = await client.receive("billing", wait=1)
    await client.settle([], nacks=[Nack(failed.token, kind="reject")])
    await client.redrive_dead_letters("dead")
    # Transactions and delayed records now send plain records with all their headers, as such a program does.
    monkeypatch.setattr(inputs, "marks_copy", lambda _: False)
    return test.records("t")[1]


@pytest.mark.parametrize("is_delayed", [False, True])
async def test_a_plain_record_with_the_headers_of_a_copy_reaches_every_reader(client, test, copy, is_delayed):
    headers = [*copy.headers, (ROUTE, b"r/other/0/0"), (LATE, b"1")]
    if is_delayed:
        await client.publish_later("t", "second", delay=1, headers=headers)
        await test.advance(2)
    else:
        async with client.transaction() as transaction:
            transaction.publish("t", "second", headers=headers)
    await client.create_group("mail", GroupDefinition(topics="t", ordering="none", start="earliest"))
    values = []
    while received := await client.receive("mail", 10, wait=1):
        values += [it.record.value for it in received]
        await client.settle([it.token for it in received])
    assert values == [b"first", b"second"]
    assert [it.value async for it in client.replay("t")] == [b"first", b"second"]
    assert tuple(test.records("t")[2].headers) == (("tenant", b"7"),)
