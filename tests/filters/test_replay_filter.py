"""``replay(where=...)`` returns only the matches, and says what it skipped for an error."""

import pytest

import holdfast
from holdfast.errors import InvalidArgumentError
from holdfast.testing import TestBus


async def test_matches_keep_their_offsets_and_errors_are_logged(caplog):
    bus = holdfast.connect("nowhere:7450")
    async with TestBus(bus), bus:
        await bus.create_topic("sales", partitions=1)
        await bus.publish_many("sales", [{"n": 9}, {"n": 1}, b"text", {"n": 7}, {}, {"n": 8}])
        await bus.publish("sales", {"n": 0})
        found = [record async for record in bus.replay("sales", start=1, where="json.n > 5")]
        assert [(record.offset, record.value) for record in found] == [(3, b'{"n":7}'), (5, b'{"n":8}')]
        first, last = caplog.messages
        assert "sales[0]@2: the value is not JSON" in first
        assert "failed on 2 records, last on sales[0]@4: json.n is missing" in last
        assert [batch async for batch in bus.replay_batches("sales", where=holdfast.Condition("false"))] == []
        with pytest.raises(InvalidArgumentError, match="column 5"):
            await anext(bus.replay("sales", where="key = 'a'"))
