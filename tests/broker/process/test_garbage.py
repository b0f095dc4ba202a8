"""When a broker collects all its garbage."""

import gc
import weakref

from holdfast.rpc.process.garbage import Collector


class Cycle:
    def __init__(self) -> None:
        self.itself = self


def test_all_objects_are_collected_within_an_announced_pause_when_they_have_grown() -> None:
    blocks, pauses = [1_000_000], []
    collector = Collector(lambda *pause: pauses.append(pause), 0.0, lambda: blocks[0])
    cycle = Cycle()
    old = weakref.ref(cycle)
    gc.collect()
    del cycle
    young = weakref.ref(Cycle())
    collector.step(1.0)
    assert (young(), pauses) == (None, [])
    blocks[0] = 2_000_000
    collector.step(2.0)
    collector.step(3.0)
    ((work, seconds),) = pauses
    assert seconds >= 1
    work()
    assert old() is None


def test_all_objects_are_collected_now_and_then_without_growth() -> None:
    pauses = []
    collector = Collector(lambda *pause: pauses.append(pause), 0.0, lambda: 1_000)
    for now in (100.0, 301.0, 302.0):
        collector.step(now)
    assert len(pauses) == 1
