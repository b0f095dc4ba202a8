"""Takes a fleet through an outage of all brokers, which is a step of the drill ``fleet``."""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from holdfast.chaos.drills.scene import Scene
from holdfast.chaos.drills.target import LocalTarget
from holdfast.chaos.fleet.control import Fleet
from holdfast.chaos.fleet.judge import judge_expulsions
from holdfast.chaos.fleet.recovery import drain, recovery_seconds

#: The outboxes gather a minute's events in a tenth of that time, so that some jobs outlast the outage.
_GATHERED_SECONDS, _DOWN_SECONDS = 60.0, 6.0
#: A broker logs its first expulsion within a second.
_LOG_SECONDS = 1.5


async def outage(scene: Scene, fleet: Fleet) -> None:
    """Kill all brokers, fill the outboxes, and start the brokers again under the usual traffic."""
    # The previous step's last events must not wait for the outage, or that step would report its delay.
    await fleet.catch_up()
    target, rate, began = scene.target, fleet.rate, time.monotonic()
    async with _forbidding_expulsions(scene):
        with scene.fault("kill", ",".join(target.nodes), "all at once, while outboxes fill", recovers=False):
            await asyncio.gather(*map(target.kill, target.nodes))
            await fleet.set_rate(rate * _GATHERED_SECONDS / _DOWN_SECONDS, to_outboxes=True)
            await scene.settle(_DOWN_SECONDS)
            await fleet.set_rate(rate)
            scene.facts["outage_events"] = sum(event.is_gathered for event in fleet.ledger.events)
            started = time.monotonic()
            await asyncio.gather(*map(target.start, target.nodes))
        await fleet.await_members()
        scene.facts["members_back_s"] = round(time.monotonic() - started, 1)
        scene.say(f"outage: all members are back, and {len(fleet.ledger.unhandled):,} deliveries are left")
        await drain(fleet.catch_up)
        scene.facts["backlog_gone_s"] = round(recovery_seconds(fleet.ledger.delays(began), started), 1)


@asynccontextmanager
async def _forbidding_expulsions(scene: Scene) -> AsyncIterator[None]:
    """Judge what the brokers log during a block. Their metrics stay off, because those would slow them."""
    assert isinstance(scene.target, LocalTarget)
    logs = {node: scene.target.broker(node).log_path for node in scene.target.nodes}
    sizes = {node: log.stat().st_size for node, log in logs.items()}
    try:
        yield
    finally:
        await scene.settle(_LOG_SECONDS)
        for node, log in logs.items():
            added = log.read_bytes()[sizes[node] :]
            scene.violations += judge_expulsions(node, added.decode(errors="replace"))
