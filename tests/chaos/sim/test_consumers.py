"""The simulator's plain consumers end when they are asked to."""

from __future__ import annotations

from holdfast.chaos.checker.history import History
from holdfast.chaos.sim.clients.consumers import Consumer
from tests.support.sim_callers import CallerStage


def test_a_consumer_that_is_asked_to_end_while_it_connects_ends() -> None:
    """It has no subscription to close yet, and no further record arrives that would remind it."""
    scene = CallerStage()
    try:
        scene.play(scene.publish())
        consumer = Consumer(scene.front, History(), "c1", "g", ["t"])
        consumer.begin()
        consumer.finish()
        assert scene.sim.run_until(lambda: consumer.done, 10.0)
    finally:
        scene.front.close()
