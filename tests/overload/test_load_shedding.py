"""Load shedding, before a log in virtual time that stores 1,000 publishes a second."""

from __future__ import annotations

import asyncio
import random
from collections import Counter, defaultdict

import pytest

from holdfast.chaos.sim.environment.loop import Loops
from holdfast.chaos.sim.environment.world import World
from holdfast.cluster.results import QueueTimes
from holdfast.common.priorities import Priority
from holdfast.errors import OverloadedError, UnavailableError
from holdfast.rpc.overload.load_shedding import LoadShedder, Usage
from tests.support.clocks import in_virtual_time

CRITICAL, NORMAL, BULK = Priority
SIZE = 1000


class Log:
    """Stores what waits, one turn after the other: 2 ms, 1 ms for each publish, and 10 ms for each MB."""

    def __init__(self, loop: asyncio.AbstractEventLoop, **bounds: int) -> None:
        self.loop = loop
        self.waiting: list[tuple[float, int, asyncio.Future[None]]] = []
        self.times = QueueTimes()
        self.stored = 0
        #: Added to the next turn, once.
        self.stall = 0.0
        self.shedder = LoadShedder(
            bounds.get("max_calls", 1024), bounds.get("max_bytes", 48 << 20), queue=lambda: self.times
        )
        loop.create_task(self.run())

    async def run(self) -> None:
        while True:
            batch, self.waiting = self.waiting, []
            if batch:
                waited = self.loop.time() - batch[0][0]
                self.times = QueueTimes(self.times.waited_s + waited, self.times.entries + 1, 0.002)
            stall, self.stall = self.stall, 0.0
            await asyncio.sleep(
                0.002 + 0.001 * len(batch) + sum([size - SIZE for _, size, _ in batch]) / 100e6 + stall
            )
            self.stored += len(batch)
            for *_, done in batch:
                done.set_result(None)

    async def publish(
        self, priority: Priority, *, refuse: bool = True, size: int = SIZE, own: Usage | None = None
    ) -> None:
        shedder = self.shedder
        if not shedder.enter(size, priority, own):
            await shedder.wait(size, priority, 10, refuse=refuse, own=own)
        try:
            done = self.loop.create_future()
            self.waiting.append((self.loop.time(), size, done))
            await done
        finally:
            shedder.leave(size, priority, own)


class ReplicatedLog(Log):
    """Reports a fixed wait in its queue. Its followers store 60 MB a second, and answer after a trip."""

    wait = 0.0
    trips = (0.002, 0.002)
    followers_free = 0.0

    async def run(self) -> None:
        rng = random.Random(1)
        while True:
            batch, self.waiting = self.waiting, []
            self.times = QueueTimes(self.times.waited_s + self.wait, self.times.entries + 1)
            for _, size, done in batch:
                self.followers_free = max(self.followers_free, self.loop.time()) + size / 60e6
                self.loop.call_at(self.followers_free + rng.uniform(*self.trips), done.set_result, None)
            await asyncio.sleep(0.002)


class Load:
    """Clients that publish one record after the other, for some seconds of virtual time."""

    def __init__(self, log: type[Log] = Log, **bounds: int) -> None:
        self.world = World(1)
        self.loops = Loops(self.world)
        self.loop = self.loops.loop("broker")
        self.log = log(self.loop, **bounds)
        self.took: dict[Priority, list[float]] = defaultdict(list)
        self.refused: dict[Priority, list[int]] = defaultdict(list)
        #: Publishes of clients that take refusals, and of those that do not.
        self.served = Counter[bool]()

    def add(
        self,
        clients: int,
        priority: Priority,
        *,
        refuse: bool = True,
        every: float = 0.0,
        seconds: float = 3600.0,
        size: int = SIZE,
    ) -> None:
        end = self.world.now + seconds
        for number in range(clients):
            self.loop.call_later(
                number * 0.001,
                lambda: self.loop.create_task(self._client(priority, refuse, every, end, size)),
            )

    async def _client(self, priority: Priority, refuse: bool, every: float, end: float, size: int) -> None:
        while self.loop.time() < end:
            began = self.loop.time()
            try:
                await self.log.publish(priority, refuse=refuse, size=size)
            except OverloadedError as error:
                self.refused[priority].append(error.retry_after_ms)
                await asyncio.sleep(error.retry_after_ms / 1000)
            else:
                self.took[priority].append(self.loop.time() - began)
                self.served[refuse] += 1
                await asyncio.sleep(every)

    def run(self, seconds: float) -> None:
        end = self.world.now + seconds
        self.loops.run_ready()
        while (when := self.world.next_time()) <= end:
            self.world.now = max(self.world.now, when)
            self.world.run_due()
            self.loops.run_ready()
        assert self.loops.errors == []

    def measure(self, seconds: float) -> None:
        """Let it settle, then look."""
        self.run(5)
        self.took.clear()
        self.refused.clear()
        self.served.clear()
        self.log.stored = 0
        self.run(seconds)


def slowest(took: list[float], part: float = 0.99) -> float:
    return sorted(took)[int(len(took) * part)]


def test_ten_times_the_load_that_fits_costs_neither_throughput_nor_time() -> None:
    fits = Load()
    fits.add(7, NORMAL, every=0.002)  # about half of what the log can store
    fits.measure(5)
    assert not fits.refused
    assert fits.log.shedder.room == 1.0
    over = Load()
    over.add(600, NORMAL)
    over.measure(10)
    assert over.log.stored > 8_500
    assert slowest(over.took[NORMAL]) < 0.08, "600 publishes under way would take 0.6 s"
    assert over.refused[NORMAL]
    assert min(over.refused[NORMAL]) >= 75
    assert max(over.refused[NORMAL]) <= 5_000


@pytest.mark.parametrize("others", [NORMAL, BULK])
def test_critical_records_pass_a_flood_of_others(others: Priority) -> None:
    load = Load()
    load.add(5, CRITICAL, every=0.01)
    load.add(600, others)
    load.measure(10)
    assert load.log.stored > 8_000
    assert not load.refused[CRITICAL]
    assert slowest(load.took[CRITICAL]) < 0.06


def test_critical_records_pass_large_requests_of_others() -> None:
    """Large requests may go beyond the room of their priority, but not into that of critical ones."""
    load = Load()
    load.add(5, CRITICAL, every=0.01)
    load.add(30, NORMAL, size=4 << 20)
    load.measure(20)
    assert len(load.took[CRITICAL]) > 300
    assert not load.refused[CRITICAL]
    assert slowest(load.took[CRITICAL]) < 0.4, "two turns of the log, with 16 MB at 100 MB/s each"


def test_large_requests_keep_the_followers_busy_and_do_not_pile_up_there() -> None:
    load = Load(ReplicatedLog)
    load.add(100, NORMAL, size=800_000)
    load.log.wait = 0.06
    load.run(3)
    load.log.wait = 0.01
    load.took.clear()
    load.run(3)
    assert len(load.took[NORMAL]) * 800_000 / 3 > 0.95 * 60e6
    assert slowest(load.took[NORMAL]) < 0.17


@pytest.mark.parametrize(("wait", "seconds"), [(0.002, 4), (0.01, 30)])
@pytest.mark.parametrize(("priority", "trips"), [(BULK, (0.02, 0.06)), (NORMAL, (0.1, 0.13))])
def test_a_load_that_fits_recovers_from_an_overload_over_slow_links(priority, trips, wait, seconds) -> None:
    load = Load(ReplicatedLog)
    load.log.trips = trips
    load.add(12, priority, size=200_000)
    load.run(2)
    load.log.wait = 0.06
    load.run(2)
    assert load.refused[priority]
    load.log.wait = wait
    load.run(seconds)
    load.refused.clear()
    load.run(2)
    assert not load.refused[priority]
    assert load.log.shedder.room == 1.0


def test_a_single_slow_moment_is_no_overload() -> None:
    load = Load()
    load.add(40, NORMAL, every=0.05)
    load.measure(1)
    for _ in range(5):
        load.log.stall = 0.09
        load.run(1)
    assert slowest(load.took[NORMAL], 0.999) > 0.09
    assert not load.refused[NORMAL]
    assert load.log.shedder.room == 1.0


def test_little_under_way_is_not_refused_by_a_slow_broker() -> None:
    """Less room would help nobody: it is not the publishes that make each other wait."""
    load = Load()
    load.add(3, NORMAL)
    for _ in range(40):
        load.log.stall = 0.05
        load.run(0.05)
    assert load.log.shedder.room == 1.0


def test_a_load_that_fits_has_its_room_again_soon_after_a_flood() -> None:
    load = Load()
    load.add(600, NORMAL, seconds=5)
    load.run(5)
    assert load.log.shedder.room < 0.2
    load.add(60, NORMAL, every=0.1)
    load.run(1.5)
    assert load.log.shedder.room == 1.0
    load.refused.clear()
    load.run(5)
    assert not load.refused[NORMAL]


def test_the_room_stays_small_while_refused_clients_are_away() -> None:
    """Nobody waits for it then, but they come back together."""
    load = Load()
    load.add(600, NORMAL)
    load.run(5)
    rooms = []
    for _ in range(200):
        load.run(0.1)
        rooms.append(load.log.shedder.room)
    assert max(rooms) < 0.5


def test_bulk_is_refused_before_normal_records() -> None:
    load = Load()
    load.add(300, BULK)
    load.add(10, NORMAL)
    load.measure(5)
    assert len(load.refused[NORMAL]) < len(load.took[NORMAL]) / 100
    assert len(load.refused[BULK]) > 10 * len(load.refused[NORMAL])


def test_when_all_are_critical_they_are_refused_like_any_others() -> None:
    load = Load()
    load.add(600, CRITICAL)
    load.measure(10)
    assert load.log.stored > 8_500
    assert slowest(load.took[CRITICAL]) < 0.15
    assert load.refused[CRITICAL]


def test_released_clients_are_slowed_and_not_refused() -> None:
    load = Load()
    load.add(300, NORMAL, refuse=False)
    load.measure(5)
    assert not load.refused
    assert load.log.stored > 4_000
    assert load.log.shedder.calls <= 1024 * load.log.shedder.room


@pytest.mark.parametrize(("released", "new"), [(300, 20), (20, 300)])
def test_released_clients_and_new_ones_are_both_served(released: int, new: int) -> None:
    load = Load()
    load.add(released, NORMAL, refuse=False)
    load.add(new, NORMAL)
    load.measure(5)
    each = load.log.stored / (released + new)
    assert load.served[False] > released * each / 2
    assert load.served[True] > new * each / 2


def test_large_publishes_are_stored_beside_a_flood_of_small_ones() -> None:
    load = Load()
    load.add(600, NORMAL)
    stored = 0

    async def publish_large() -> None:
        nonlocal stored
        while True:
            try:
                await load.log.publish(NORMAL, size=4 << 20)
            except OverloadedError as error:
                await asyncio.sleep(error.retry_after_ms / 1000)
            else:
                stored += 1

    for _ in range(3):
        load.loop.create_task(publish_large())
    load.run(5)
    stored = 0
    load.run(20)
    assert stored > 60  # their share by number would be a hundred


@pytest.mark.parametrize("producers", [1, 2, 4])
def test_a_few_fast_producers_use_all_that_the_log_can_store(producers: int) -> None:
    """Their requests of 3 MB wait for each other; those of a single one are never refused."""
    load = Load()
    stored = refused = 0

    async def publish(own: Usage) -> None:
        nonlocal stored, refused
        while True:
            try:
                await load.log.publish(NORMAL, size=3_000_000, own=own)
            except OverloadedError as error:
                refused += 1
                await asyncio.sleep(error.retry_after_ms / 1000)
            else:
                stored += 1

    for _ in range(producers):
        own = Usage()
        for _ in range(5):
            load.loop.create_task(publish(own))
    load.run(20)
    assert stored * 3e6 > 0.9 * 20 * 100e6
    assert refused < stored / 4
    assert producers > 1 or not refused


def test_a_broker_without_load_has_all_its_room_again() -> None:
    load = Load()
    load.add(600, NORMAL, seconds=5)
    load.run(10)
    assert load.refused[NORMAL]
    assert load.log.shedder.room < 0.5
    load.run(60)
    load.add(1, NORMAL)
    load.run(0.01)
    assert load.log.shedder.room == 1.0


async def test_a_large_publish_gets_its_turn() -> None:
    shedder = LoadShedder(100, 4000)
    assert shedder.enter(500, NORMAL)
    large = asyncio.ensure_future(shedder.wait(5000, NORMAL, 10, refuse=True))
    await asyncio.sleep(0)
    assert not shedder.enter(1, NORMAL), "small ones do not pass it"
    assert not shedder.enter(1, BULK)
    assert shedder.enter(1, CRITICAL)
    shedder.leave(500, NORMAL)
    shedder.leave(1, CRITICAL)
    await large
    assert (shedder.calls, shedder.bytes, shedder.waiting) == (1, 5000, 0)


async def test_cancelled_waiters_free_their_capacity() -> None:
    shedder = LoadShedder(100, 4000, max_wait_s=0.001)
    assert shedder.enter(800, CRITICAL)
    first = asyncio.ensure_future(shedder.wait(900, CRITICAL, 10, refuse=True))
    second = asyncio.ensure_future(shedder.wait(100, CRITICAL, 10, refuse=True))
    await asyncio.sleep(0)
    first.cancel()
    await second
    third = asyncio.ensure_future(shedder.wait(900, CRITICAL, 10, refuse=False))
    await asyncio.sleep(0)
    shedder.leave(800, CRITICAL)
    shedder.leave(100, CRITICAL)  # its turn is given...
    third.cancel()  # ...and not taken
    await asyncio.gather(first, third, return_exceptions=True)
    assert (shedder.calls, shedder.bytes, shedder.waiting) == (0, 0, 0)


@in_virtual_time
async def test_a_refusal_says_when_to_come_back() -> None:
    shedder = LoadShedder(100, 4000, max_wait_s=0.001)
    assert shedder.enter(1000, CRITICAL)
    with pytest.raises(OverloadedError, match="bulk records have to wait") as caught:
        await shedder.wait(1, BULK, 10, refuse=True)
    assert 75 <= caught.value.retry_after_ms <= 125
    assert caught.value.metadata == {"cause": "load", "priority": "bulk"}


@in_virtual_time
async def test_retry_delays_of_large_requests_match_the_speed_of_the_log() -> None:
    shedder = LoadShedder(1024, 48 << 20)
    assert shedder.enter(48 << 20, CRITICAL)

    async def pauses_ms(count: int, size: int, priority: Priority) -> list[int]:
        waits = [shedder.wait(size, priority, 0.0, refuse=True) for _ in range(count)]
        return [error.retry_after_ms for error in await asyncio.gather(*waits, return_exceptions=True)]

    await pauses_ms(200, 1 << 20, BULK)  # These must not delay the other priorities.
    assert max(await pauses_ms(200, SIZE, NORMAL)) < 200
    large = await pauses_ms(200, 1 << 20, NORMAL)
    assert large[0] < 200
    assert 1_000 < large[48] < 3_000
    assert 4_000 < max(large) <= 5_000
    assert max(await pauses_ms(10, 1 << 20, CRITICAL)) < 200


async def test_a_broker_that_stops_keeps_nobody_waiting() -> None:
    shedder = LoadShedder(100, 4000)
    assert shedder.enter(1000, CRITICAL)
    waiting = [asyncio.ensure_future(shedder.wait(1, each, 60, refuse=False)) for each in Priority]
    await asyncio.sleep(0)
    shedder.close()
    for each in waiting:
        with pytest.raises(UnavailableError):
            await each
    shedder.leave(1000, CRITICAL)
    assert (shedder.calls, shedder.bytes, shedder.waiting) == (0, 0, 0)
