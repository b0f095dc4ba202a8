"""site-switch."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from typing import ClassVar

from holdfast.chaos.drills.changes import MembershipDrill
from holdfast.chaos.drills.scene import Scene


class SiteSwitch(MembershipDrill):
    name = "site-switch"
    summary = "a standby site takes over under load; on the way back, the leader is killed in mid-switch"
    settings: ClassVar[Mapping[str, str]] = {"HOLDFAST_SITE": "east"}
    limit_seconds = 240.0

    async def run(self, scene: Scene) -> None:
        east = set(scene.target.nodes)
        await _until_active(scene, await scene.target.leader(), "east")
        await self.add(scene, len(east), site="west")
        for node in scene.target.nodes:
            await scene.until_applied(node, await scene.commit_index())
        operator = await scene.load.connect()

        with scene.fault("switch", "west", "planned") as planned:
            leader = await operator.switch_site("west")
            await scene.until_acked()
        scene.facts["switch_pause_ms"] = round(scene.longest_silence(planned.at) * 1000)
        await _require_voters(scene, leader, set(scene.target.nodes) - east)
        await scene.settle(1.0)

        with scene.fault("switch", "east", f"{leader} is killed"):
            async with asyncio.TaskGroup() as tasks:
                back = tasks.create_task(operator.switch_site("east"))
                await _until_active(scene, leader, "east")
                await scene.target.kill(leader)
            await scene.until_acked()
        await _require_voters(scene, back.result(), east)


async def _until_active(scene: Scene, node: str, site: str) -> None:
    while True:
        status = await asyncio.to_thread(scene.target.status, node)
        if status is not None and status.active_site == site:
            return
        await asyncio.sleep(0.02)


async def _require_voters(scene: Scene, leader: str, wanted: set[str]) -> None:
    status = await asyncio.to_thread(scene.target.status, leader, 10.0)
    voters = {member.node_id for member in status.members if not member.learner} if status else set()
    scene.require(voters == wanted, "switch-moves-votes", f"{sorted(voters)} vote, not {sorted(wanted)}")
