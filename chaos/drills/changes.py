"""What drills share that change who is a member of the cluster."""

from __future__ import annotations

from typing import ClassVar

from holdfast.chaos.broker_process import BrokerProcess
from holdfast.chaos.drills.scene import Drill, Scene
from holdfast.chaos.drills.target import LocalTarget


class MembershipDrill(Drill):
    """A drill that adds, removes and replaces brokers as an operator does."""

    needs: ClassVar[frozenset[str]] = frozenset({"processes"})

    async def add(self, scene: Scene, count: int, site: str = "") -> None:
        """Add brokers, and wait until they vote or stand by in another site."""
        operator = await scene.load.connect()
        added = [await _target(scene).newcomer(site) for _ in range(count)]
        for broker in added:
            await operator.add_broker(broker.node_id, client=broker.client_address, peer=broker.peer_address)
        await self._welcome(scene, added)

    async def replace(self, scene: Scene, node: str) -> None:
        """Have a new broker take the place of one that is down, and wait until it votes."""
        operator = await scene.load.connect()
        broker = await _target(scene).newcomer()
        await operator.replace_broker(
            node, broker.node_id, client=broker.client_address, peer=broker.peer_address
        )
        await self._welcome(scene, [broker])
        await _target(scene).dismiss(node)

    async def remove(self, scene: Scene, node: str) -> None:
        """Remove a broker, and end it."""
        operator = await scene.load.connect()
        await operator.remove_broker(node)
        await _target(scene).dismiss(node)

    async def _welcome(self, scene: Scene, added: list[BrokerProcess]) -> None:
        for broker in added:
            _target(scene).admit(broker.node_id)
        for broker in added:
            await scene.target.until_serving(broker.node_id)
            await scene.until_voting(broker.node_id)


def _target(scene: Scene) -> LocalTarget:
    assert isinstance(scene.target, LocalTarget)
    return scene.target
