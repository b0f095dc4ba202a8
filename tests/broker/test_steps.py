"""The driver of the leader's jobs repeats refused steps, but not without end."""

from __future__ import annotations

from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock, patch

import pytest

import holdfast
from holdfast.cluster.commands import encode_op
from holdfast.cluster.erasure.search import Search
from holdfast.errors import FencedError, StaleGroupError
from holdfast.rpc.features.archive.engine import Archive
from holdfast.rpc.features.erasure.job import Erasing
from holdfast.rpc.runtime.steps import MAX_REFUSALS, Pace, StepDriver
from holdfast.storage import erasures
from holdfast.testing import TestBus
from holdfast.v1 import log_pb2
from tests.support.rpc_fakes import make_engine, make_node

REFUSED = encode_op(log_pb2.Op(delete_topic=log_pb2.DeleteTopicOp(name="absent")))
ACCEPTED = encode_op(log_pb2.Op(sweep=log_pb2.SweepOp(limit=1)))


@pytest.fixture
async def node():
    return make_node(make_engine(), SimpleNamespace(monotonic=lambda: 0.0, wall_us=lambda: 0))


def test_a_rest_grows_with_the_step_within_its_bounds():
    assert [Pace(2, 1, 5).rest_after(busy) for busy in (0, 2, 9)] == [1, 4, 5]


async def test_only_refusals_in_a_row_count(node):
    ops = ([REFUSED] * (MAX_REFUSALS - 1) + [None, ACCEPTED]) * 2
    work = Mock(step=lambda reader: ops.pop(0))
    type(work).done = property(lambda _: not ops)
    await node.steps.drive(work, Pace(1))
    assert (work.stored.call_count, work.refused.call_count) == (2, 2 * (MAX_REFUSALS - 1))


async def test_an_erase_that_is_always_refused_warns_and_pauses(node, monkeypatch, caplog):
    searches = Mock(side_effect=[Mock(encode=lambda now: REFUSED, chunks=None)] * MAX_REFUSALS)
    monkeypatch.setattr(erasures, "running", lambda reader: [1])
    monkeypatch.setattr(Search, "of_stored", searches)
    node.add(Archive(node, open_bucket=Mock(), random_bytes=bytes))
    assert await Erasing(node).run() > 0
    assert searches.call_count == MAX_REFUSALS
    assert "erase was postponed: 16 steps in a row were refused" in caplog.text
    assert "absent" in caplog.text


@pytest.mark.parametrize(("job", "conflict"), [("timers", FencedError), ("routing", StaleGroupError)])
async def test_timers_and_routes_that_are_always_refused_warn_pause_and_recover(job, conflict, caplog):
    bus = holdfast.connect("127.0.0.1:1")
    async with TestBus(bus) as test, bus:
        test.create_topic("in")
        test.create_topic("out")
        refuse = AsyncMock(side_effect=[conflict("changed")] * 2 * MAX_REFUSALS)
        with patch.object(StepDriver, "commit_records", refuse):
            if job == "timers":
                await bus.publish_later("out", "v", delay=0.1)
            else:
                await bus.set_route("r", "in", to="out")
                await test.publish("in", "v")
            await test.advance(1)
        assert MAX_REFUSALS <= refuse.call_count < 2 * MAX_REFUSALS
        assert caplog.text.count("16 steps in a row were refused, the last with: changed") == 1
        await test.advance(2)
        assert [record.value for record in test.records("out")] == [b"v"]
        assert not any(route.reason for route in await bus.routes())
