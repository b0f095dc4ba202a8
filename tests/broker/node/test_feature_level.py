"""A node waits for the level that an operation needs, whichever level that is."""

from __future__ import annotations

from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest

from holdfast.cluster.configuration import Configuration, Member
from holdfast.cluster.levels import LATEST
from holdfast.cluster.results import LevelStatus
from holdfast.errors import FailedPreconditionError
from holdfast.rpc.node.feature_level import FeatureLevel
from holdfast.storage.configuration import StoredConfiguration, write_applied
from holdfast.storage.memory_store import MemoryStore
from holdfast.v1 import log_pb2, records_pb2


def follower(present, of_leader):
    """Return the level of a node during an upgrade, which learns the leader's level when it asks."""
    store, asked = MemoryStore(), []

    def apply(level):
        write_applied(store.writer(), StoredConfiguration(1, Configuration((Member("a"),), level).encode()))
        store.commit()

    async def confirm():
        asked.append(True)
        apply(of_leader)

    apply(present)
    return FeatureLevel(store, lambda: LevelStatus(present, LATEST, rises_at_us=1), confirm), asked


@pytest.mark.parametrize("level", range(2, LATEST + 1))
async def test_a_follower_that_lags_asks_the_leader_for_any_level(level):
    found, asked = follower(level - 1, level)
    await found.wait(level - 1)
    assert not asked
    await found.wait(level)
    assert found.present == level


async def test_an_operation_is_refused_only_when_the_leader_lacks_its_level_too():
    op = log_pb2.Op(create_topic={"limits": {"priority": records_pb2.PRIORITY_CRITICAL}})
    await follower(2, 3)[0].require(op)
    with pytest.raises(FailedPreconditionError, match="priorities need feature level 3") as refused:
        await follower(2, 2)[0].require(op)
    assert refused.value.metadata["field"] == "limits.priority"


async def test_a_value_that_changes_nothing_needs_no_level():
    found, asked = follower(2, 2)
    await found.require(log_pb2.Op(create_topic={"limits": {"priority": records_pb2.PRIORITY_NORMAL}}))
    assert not asked


async def test_short_deadlines_do_not_restart_the_wait_for_an_upgrade(monkeypatch):
    now = 0.0

    async def sleep(seconds):
        nonlocal now
        now += seconds
        if now % 1 < seconds:  # The deadline of a caller is over.
            raise TimeoutError

    clock = SimpleNamespace(time=lambda: now)
    monkeypatch.setattr(
        "holdfast.rpc.node.feature_level.asyncio",
        SimpleNamespace(sleep=sleep, get_running_loop=lambda: clock),
    )
    level = FeatureLevel(MemoryStore(), lambda: LevelStatus(1, LATEST), AsyncMock())
    for _ in range(5):
        with pytest.raises(TimeoutError):
            await level.wait()
    await level.wait()
    assert now < 6
