"""Tests when the simulated operator replaces a damaged disk for members that are away."""

from __future__ import annotations

import asyncio

from holdfast.chaos.sim.clients.workers import Worker
from holdfast.chaos.sim.environment.network import address_of
from holdfast.chaos.sim.plans.plan import Plan
from holdfast.chaos.sim.run import Run
from holdfast.chaos.sim.sabotage import NONE
from holdfast.errors import UnknownGroupError
from holdfast.storage.port import Table


def violations_with_damaged_follower(monkeypatch, *, one_hangs):
    """Run with members that start late, and that know only a damaged follower until it gets a new disk."""
    run = Run(Plan(1, 3, 1, 1.0, (), guests=("workers", "filtered")), NONE)
    prepare, calm = Worker._prepare, run.nemesis.calm

    def damage_and_calm():
        node = next(node for node in run.cluster.members if node is not run.cluster.leader())
        assert node.store.damage(Table.CLUSTER, b"configuration", 1)
        run.nemesis.rotten = node.node_id
        run.nemesis.excused.add(node.node_id)  # The broker exits when it finds the damage.
        calm()

    async def prepare_late(self, bus):
        while run.nemesis.rotten is None or (one_hangs and self.name == "v1" and not self.stopping):
            await asyncio.sleep(0.5)
        async with self.client(endpoints=[address_of(run.nemesis.rotten)]) as pinned:
            return await prepare(self, pinned)

    monkeypatch.setattr(run.nemesis, "calm", damage_and_calm)
    monkeypatch.setattr(Worker, "_prepare", prepare_late)
    monkeypatch.setattr("holdfast.chaos.sim.run._RETURN_S", 5.0)
    try:
        run.execute()
    except UnknownGroupError:
        # The final check cannot read a group whose members never joined.
        assert run.violations
    finally:
        run.front.close()
    assert any("is damaged on this broker" in getattr(event, "error", "") for event in run.history.events)
    return [str(violation) for violation in run.violations]


def test_members_that_a_damaged_broker_refuses_return_after_its_new_disk(monkeypatch):
    assert violations_with_damaged_follower(monkeypatch, one_hangs=False) == []


def test_damage_does_not_excuse_a_member_that_hangs(monkeypatch):
    assert "members are not back" in violations_with_damaged_follower(monkeypatch, one_hangs=True)[0]
