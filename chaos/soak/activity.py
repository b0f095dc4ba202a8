"""Repeats one use of the bus in rounds. Each round checks its own result, so nothing is kept for the end."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Callable, Sequence
from contextlib import suppress

import holdfast

#: A call or a round may take this long, so that elections and a busy machine fail nothing.
PATIENCE_S = 300.0
#: A partition keeps a few rounds. Unlike a limit of age, this limit takes nothing away from a slow round.
RETENTION_BYTES = 64 << 10
_VALUE_BYTES = 400


class WrongResultError(Exception):
    """Reports that the bus has lost, repeated or reordered something."""


def connect(endpoints: Sequence[str], *, discover: bool = True) -> holdfast.Client:
    """Make a patient client."""
    wait = PATIENCE_S
    return holdfast.connect(
        endpoints, timeout=wait, connect_timeout=wait, delivery_timeout=wait, discover=discover
    )


def round_of(value: bytes) -> int:
    """Return the number of the round that made a value."""
    return int(value.split()[0])


def index_of(value: bytes) -> int:
    """Return the position of a value in its round."""
    return int(value.split()[1])


def require_same(what: str, found: Sequence[bytes], wanted: Sequence[bytes]) -> None:
    """Raise ``WrongResultError`` unless the values and their order are equal."""
    if found != wanted:
        have, want = (Counter(value.strip() for value in values) for values in (found, wanted))
        fault = "out of order" if have == want else f"lost {list(want - have)}, surplus {list(have - want)}"
        raise WrongResultError(f"{what}: {fault}")


class Activity:
    """Runs ``round`` again and again. A subclass has a topic of its own name, unless it prepares others."""

    name: str
    pause_s = 15.0

    def __init__(self, bus: holdfast.Client) -> None:
        self.bus = bus
        self.rounds = self.passed = 0
        self._last_failed = 0
        self._offsets = Counter[str]()

    async def prepare(self) -> None:
        """Create what all rounds use."""
        await self.create(self.name)

    async def round(self) -> None:
        """Use the bus, and raise an error if the result is wrong."""
        raise NotImplementedError

    async def run(self, stop: asyncio.Event, report: Callable[[str], None]) -> None:
        """Do rounds until ``stop`` is set."""
        while not stop.is_set():
            await self.attempt(report)
            with suppress(TimeoutError):
                await asyncio.wait_for(stop.wait(), self.pause_s)

    async def attempt(self, report: Callable[[str], None]) -> None:
        """Do one round, and report it if it fails or does not end."""
        self.rounds += 1
        try:
            await asyncio.wait_for(self.round(), PATIENCE_S)
        except Exception as error:  # noqa: BLE001  (The verdict fails, but the run may find more.)
            self._last_failed = self.rounds
            report(f"{self.name}, round {self.rounds}: {error!r}")
        else:
            self.passed += 1

    async def wait(self) -> None:
        """Pause before the next look at something that the brokers do in the background."""
        await asyncio.sleep(1.0)

    async def create(self, topic: str, partitions: int = 1) -> None:
        """Create a topic that keeps a few rounds."""
        await self.bus.create_topic(
            topic, partitions=partitions, retention_bytes=RETENTION_BYTES, if_not_exists=True
        )

    def values(self, count: int) -> list[bytes]:
        """Make the values of this round, in ascending order."""
        return [(b"%d %03d" % (self.rounds, index)).ljust(_VALUE_BYTES) for index in range(count)]

    async def expect(self, topic: str, wanted: Sequence[bytes], *, ordered: bool = True) -> None:
        """Require that exactly these values arrive in a topic of one partition.

        Each call reads on where the last one ended, so the next round finds a duplicate that comes late.
        """
        found: list[bytes] = []
        while len(found) < len(wanted):
            await self.wait()
            # After a failed round, retention may have passed the offset.
            start = "earliest" if self._last_failed == self.rounds - 1 else self._offsets[topic]
            async for record in self.bus.replay(topic, start=start, linearizable=True):
                if record.offset >= self._offsets[topic] and round_of(record.value) > self._last_failed:
                    self._offsets[topic] = record.offset + 1
                    found.append(record.value)
        require_same(topic, found if ordered else sorted(found), wanted)
