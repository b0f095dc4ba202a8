"""Status calls that wait for an election."""

import asyncio

from holdfast.cluster.results import Progress, Role
from holdfast.rpc.node.bridge import EngineBridge
from holdfast.rpc.node.clock import SystemClock
from holdfast.rpc.node.leader_waits import LeaderWaits


def progress(term: int, leader: str | None) -> Progress:
    return Progress(0, 0, term, Role.FOLLOWER, leader, frozenset(), 0)


async def still_waiting(waits: LeaderWaits) -> int:
    for _ in range(3):
        await asyncio.sleep(0)
    return len(waits)


async def test_calls_wait_for_a_later_leader_within_bounds() -> None:
    bridge = EngineBridge(asyncio.get_running_loop(), SystemClock(), progress(2, "n1"))
    waits = LeaderWaits(bridge, most=3)
    await waits.wait(2, 0.0)
    known, elected, stopped, gone, too_many = (
        asyncio.create_task(waits.wait(term, 60)) for term in (1, 2, 3, 3, 3)
    )
    assert await still_waiting(waits) == 3
    assert (known.done(), too_many.done()) == (True, True)
    gone.cancel()
    bridge.report([], progress(3, None))
    assert await still_waiting(waits) == 2
    bridge.report([], progress(3, "n2"))
    assert await still_waiting(waits) == 1
    assert elected.done()
    bridge.close()
    assert await still_waiting(waits) == 0
    await stopped
