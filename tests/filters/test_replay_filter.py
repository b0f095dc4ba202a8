"""``replay(where=...)`` returns only the matches, and fails if it cannot judge a record."""

import pytest

import holdfast
from holdfast.errors import FailedPreconditionError, InvalidArgumentError
from holdfast.testing import TestBus


async def test_matches_keep_their_offsets_and_errors_are_logged(caplog):
    bus = holdfast.connect("nowhere:7450")
    async with TestBus(bus), bus:
        await bus.create_topic("sales", partitions=1)
        await bus.publish_many("sales", [{"n": 9}, {"n": 1}, b"text", {"n": 7}, {}, {"n": 8}])
        await bus.publish("sales", {"n": 0})
        records = bus.replay("sales", start=1, where="json.n > 5")
        found = [await anext(records), await anext(records)]
        with pytest.raises(FailedPreconditionError, match=r"failed on 1 record, last on sales\[0\]@2"):
            await anext(records)
        assert [(record.offset, record.value) for record in found] == [(3, b'{"n":7}'), (5, b'{"n":8}')]
        first, last = caplog.messages
        assert "sales[0]@2: the value is not JSON" in first
        assert "failed on 2 records, last on sales[0]@4: json.n is missing" in last
        assert [batch async for batch in bus.replay_batches("sales", where=holdfast.Condition("false"))] == []
        with pytest.raises(InvalidArgumentError, match="column 5"):
            await anext(bus.replay("sales", where="key = 'a'"))


def test_a_missing_field_or_a_deletion_is_no_match(commands):
    bus = commands.bus
    bus.create_topic("sales", partitions=1)
    bus.publish_many("sales", [{}, {"n": None}, b"", {"n": 5}], keys=list("abcd"))
    assert [each.offset for each in bus.replay("sales", where="json.n >= 5")] == [3]
    assert commands("replay sales --where 'json.n >= 5' --follow --limit 1").out.count('{"n":5}') == 1


@pytest.mark.parametrize("follow", [True, False])
@pytest.mark.parametrize("value", [{"n": "5"}, b"text"])
async def test_a_bookmark_never_passes_a_record_that_may_match(client, test, value, follow):
    async with client as bus:
        await bus.create_topic("sales", partitions=1)
        await bus.publish_many("sales", [{"n": 5}, {}, value, {"n": 5}])
        records = bus.replay(["sales"], where="json.n == 5", follow=follow, resume="")
        first = await anext(records)
        for replay in (records, bus.replay(["sales"], where="json.n == 5", resume=first.bookmark)):
            with pytest.raises(FailedPreconditionError, match=r"has stopped.*sales\[0\]@2"):
                await anext(replay)
        assert [each.offset async for each in bus.replay(["sales"], resume=first.bookmark)] == [1, 2, 3]


def test_a_following_command_stops_at_a_record_that_may_match(commands):
    commands.bus.create_topic("sales", partitions=1)
    commands.bus.publish_many("sales", [{"n": 5}, {"n": "5"}, {"n": 5}])
    printed = commands("replay sales --where 'json.n == 5' --follow --limit 2", status=1)
    assert (printed.out.count('{"n":5}'), "sales[0]@1" in printed.err) == (1, True)
    # The match before that record is not the newest one.
    assert not commands("replay sales --where 'json.n == 5' --follow --last 1", status=1).out


@pytest.mark.parametrize("options", ["", "--last 1"])
def test_the_command_prints_all_matches_and_then_fails(commands, options):
    commands.bus.create_topic("sales", partitions=1)
    commands.bus.publish_many("sales", [{"n": "5"}, b"text", {"n": 5}])
    printed = commands(f"replay sales --where 'json.n == 5' {options}", status=1)
    assert printed.out.count('{"n":5}') == 1
    assert "may lack matches, because its condition failed on 2 records" in " ".join(printed.err.split())
