"""Runs real handlers and delivery rules beside records that never get better, in virtual time."""

from __future__ import annotations

import random
from collections import Counter
from dataclasses import dataclass, field
from itertools import count
from typing import Any

from holdfast import Breaker, Record, Retry, subscriber
from holdfast.testing import TestBus

#: These are seconds: of the longest call, until a killed worker is back, and between looks at timeouts.
CALL, RESTART, SWEEP = 120.0, 60.0, 15.0
HOURS = 2


@dataclass(frozen=True)
class Mix:
    """Describes a group, and the kind of each of its bad records."""

    seed: int
    bad: tuple[str, ...]
    workers: int = 1
    options: dict[str, Any] = field(default_factory=dict)

    @property
    def bound(self) -> float:
        """Return the longest wait that the manual promises."""
        rest = self.options["breaker"].rest + SWEEP if self.options.get("breaker") else 0
        return 3 * CALL + rest + (RESTART if "kills" in self.bad else 0)


def draw(seed: int) -> Mix:
    """Draw a mix. Slow failures, if it has any, are enough to fill every slot several times."""
    rng = random.Random(seed)
    ordering = ("key", "none", "partition")[seed % 3]
    workers, concurrency = rng.choice(((1, 1), (1, 2), (1, 5), (2, 1), (2, 3)))
    options: dict[str, Any] = {"ordering": ordering, "concurrency": concurrency}
    if rng.random() < 0.4:
        options["batch"] = rng.choice((2, 20))
    if rng.random() < 0.4:
        options["breaker"] = Breaker()
    if ordering != "partition" and rng.random() < 0.5:
        options |= {"fair_by": "tenant", "tenant_concurrency": rng.choice((None, 2))}
    many = 5 * workers * concurrency
    sizes = {"fails": 4, "fails slowly": many, "hangs": many, "kills": rng.choice((1, 4))}
    bad = [kind for kind in rng.sample(sorted(sizes), rng.randint(1, 4)) for _ in range(sizes[kind])]
    rng.shuffle(bad)
    return Mix(seed, tuple(bad), workers, options)


class Run:
    """Runs one mix. Healthy and bad records share a topic, unless their order would hold them back."""

    def __init__(self, mix: Mix) -> None:
        self._mix = mix
        self._bus = TestBus()
        self._rng = random.Random(mix.seed)
        self._keys = count()
        self._waiting: dict[bytes | None, float] = {}
        self._longest = 0.0
        self._calls: Counter[bytes | None] = Counter()

    async def violations(self) -> list[str]:
        """Return the ways in which the promise of progress was broken."""
        mix, bus = self._mix, self._bus
        is_ordered = mix.options["ordering"] == "partition"
        async with bus:
            bus.create_topic("t")
            topics = [f"t{n}" if is_ordered else "t" for n in range(len(mix.bad))]
            for topic in topics if is_ordered else ():
                bus.create_topic(topic, 1)
            for _ in range(mix.workers):
                self._start_worker()
            bad = []
            for topic, kind in zip(topics, mix.bad, strict=True):
                bad.append(await self._publish(topic, kind))
                await self._trickle(1)
            # The search for a killer delays the first attempts of other bad records that share its batches.
            await self._trickle(20 if "kills" in mix.bad and "batch" in mix.options else 10)
            # Until here, healthy records also waited for the first attempts of bad ones.
            self._longest = 0.0
            self._calls.clear()
            await self._trickle(round(HOURS * 3600 / CALL))
            longest = max([self._longest, *(bus.clock.time() - at for at in self._waiting.values())])
        found = [f"a healthy record waited {longest:.0f} s"] if longest > mix.bound else []
        if starved := [key for key in bad if not self._calls[key]]:
            found.append(f"{len(starved)} of {len(bad)} bad records were not retried")
        return found

    async def _trickle(self, records: int) -> None:
        for _ in range(records):
            await self._publish("t", "healthy")
            await self._bus.advance(self._rng.uniform(0.5, 1.5) * CALL)

    async def _publish(self, topic: str, kind: str) -> bytes:
        key = b"%d" % next(self._keys)
        if kind == "healthy":
            self._waiting[key] = self._bus.clock.time()
        await self._bus.publish(topic, kind.encode(), key, headers={"tenant": self._rng.choice("abc")})
        return key

    def _start_worker(self) -> None:
        bus, clock = self._bus, self._bus.clock

        def die() -> None:
            if member in bus.members and not deaths:
                deaths.append(clock.call_later(RESTART, self._start_worker))
                bus.kill(member)

        async def many(records: list[Record]) -> None:
            self._calls.update(record.key for record in records)
            kinds = {record.value for record in records}
            if b"kills" in kinds:
                clock.call_later(0.1, die)
            if kinds & {b"kills", b"hangs"}:
                await clock.sleep(10 * CALL)
            if b"fails slowly" in kinds:
                await clock.sleep(CALL / 2)
            if kinds != {b"healthy"}:
                raise ValueError("a bad record")
            for record in records:
                self._longest = max(self._longest, clock.time() - self._waiting.pop(record.key, clock.time()))

        async def one(record: Record) -> None:
            await many([record])

        deaths: list[object] = []
        options = {"timeout": CALL - SWEEP, "retry": Retry(maximum=60), **self._mix.options}
        member = bus.include(subscriber("t*", group="g", **options)(many if "batch" in options else one))
        assert member in bus.members
