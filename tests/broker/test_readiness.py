"""Checks when a broker calls itself ready."""

from __future__ import annotations

from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import pytest

from holdfast.errors import DeadlineExceededError, NoLeaderError
from holdfast.rpc.process.health import Readiness


@pytest.fixture
def node():
    bridge = SimpleNamespace(closed=False, barrier=AsyncMock(return_value=70), wait_applied=AsyncMock())
    status = SimpleNamespace(leader_id="n2", joining=False, missing_links=())
    level = SimpleNamespace(wait=AsyncMock(), is_served=True, explain_unserved=lambda: "the level is 10")
    read_status = Mock(return_value=status)
    check = Readiness(bridge, read_status, level).check
    return SimpleNamespace(bridge=bridge, status=status, read_status=read_status, level=level, check=check)


async def test_a_broker_is_ready_once_it_has_applied_all_acknowledged_entries(node):
    node.bridge.barrier.side_effect = [NoLeaderError("cut off"), 70, 90]
    node.bridge.wait_applied.side_effect = [DeadlineExceededError("behind"), None]
    assert [await node.check() for _ in range(4)] == [False, False, True, True]
    assert [call.args[0] for call in node.bridge.wait_applied.call_args_list] == [70, 90]


@pytest.mark.parametrize(("name", "lost"), [("leader_id", None), ("joining", True)])
async def test_a_broker_that_lost_its_leader_or_vote_has_to_catch_up_again(node, name, lost):
    assert await node.check()
    before = getattr(node.status, name)
    setattr(node.status, name, lost)
    assert not await node.check()
    setattr(node.status, name, before)
    node.bridge.wait_applied.side_effect = [DeadlineExceededError("behind"), None]
    assert [await node.check() for _ in range(2)] == [False, True]


async def test_a_broker_waits_for_its_links_once_and_says_so(node, caplog):
    caplog.set_level("INFO")
    node.status.missing_links = ("n3",)
    assert [await node.check() for _ in range(2)] == [False, False]
    assert caplog.text.count("is ready once it has a link to n3") == 1
    node.status.missing_links = ()
    assert await node.check()
    node.status.missing_links = ("n3",)
    assert await node.check()
    node.status.leader_id = None
    assert not await node.check()
    node.status.leader_id = "n2"
    assert await node.check()


async def test_a_broker_below_the_served_level_is_not_ready_and_says_so_once(node, caplog):
    node.level.is_served = False
    assert [await node.check() for _ in range(3)] == [False] * 3
    assert caplog.messages == ["not ready: the level is 10"]
    node.level.is_served = True
    assert await node.check()


async def test_a_ready_broker_reads_its_status_once_and_does_not_wait_for_the_level(node):
    assert await node.check()
    node.read_status.reset_mock()
    assert await node.check()
    node.read_status.assert_called_once()
    node.level.wait.assert_not_called()
