"""A handler whose group has no room waits, and the worker's other handlers go on."""

import asyncio
from dataclasses import replace
from types import SimpleNamespace

import pytest

from holdfast import GroupDefinition, Record
from holdfast.cluster.delivery.settings import DeliverySettings
from holdfast.cluster.levels import LATEST
from holdfast.cluster.state import reshape
from holdfast.errors import LimitExceededError
from tests.support.sim_stage import OPTIONS, Stage


@pytest.fixture(params=["leader", "log"])
def stage(request, monkeypatch):
    """Allow one member in a group. Either the leader or the state machine refuses the second one."""
    check = reshape._check_members

    def check_lower_limit(context, op):
        check(SimpleNamespace(w=context.w, limits=replace(context.limits, max_members_per_group=1)), op)

    monkeypatch.setattr(reshape, "_check_members", check_lower_limit)
    made = Stage(level=LATEST, nodes=1)
    made.front.delivery = DeliverySettings(max_members_per_group=1 if request.param == "leader" else 9)
    made.sim.crash("n1")
    made.start("n1")
    made.sim.elect()
    yield made
    made.front.close()


@pytest.mark.parametrize("gets_room", [True, False])
def test_a_handler_waits_for_room_in_its_group(stage, caplog, gets_room):
    process, seen = stage.program(), []

    async def main():
        async with process.client(OPTIONS) as bus, process.client(OPTIONS) as worker:
            for name in ("full", "free"):

                async def handle(record: Record):
                    seen.append(record.topic)

                await bus.create_topic(name)
                worker.subscriber(name, group=name)(handle)
            await bus.create_group("full", GroupDefinition(topics=["full"]))
            async with bus.join("full") as first:
                with pytest.raises(LimitExceededError):
                    async with bus.join("full") as second:
                        await second.take(1)
                running = asyncio.create_task(worker.run(signals=False))
                await bus.publish("free", b"1")
                await asyncio.sleep(30)
                assert (seen, running.done(), worker.ready) == (["free"], False, False)
                assert caplog.text.count("group full: a handler waits until a member leaves") == 1
                if gets_room:
                    await first.close()
                    await bus.publish("full", b"1")
                    await asyncio.sleep(10)
                    assert (seen, worker.ready) == (["free", "full"], True)
                worker.stop()
                await asyncio.wait_for(running, 1)

    stage.run(main(), process, 120)
