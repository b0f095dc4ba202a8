"""The time along the log goes by wall clocks that are set as anybody likes."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st

from holdfast.cluster.raft.log_clock import LogClock

HOUR = 3_600_000_000


class Clocks:
    def __init__(self) -> None:
        self.seconds = 100.0
        self.skew_us = 0

    def monotonic(self) -> float:
        return self.seconds

    def wall_us(self) -> int:
        return HOUR * 1_000 + int(self.seconds * 1_000_000) + self.skew_us


def stamp(clock: LogClock, clocks: Clocks) -> int:
    return clock.stamp(clocks.wall_us(), clocks.monotonic())


def test_ahead_of_the_log_it_is_the_wall_clock() -> None:
    clocks = Clocks()
    clock = LogClock(clocks)
    for _ in range(3):
        assert stamp(clock, clocks) == clock.now_us() == clocks.wall_us()
        clocks.seconds += 1.5


def test_behind_it_time_goes_on_until_the_wall_clock_is_there() -> None:
    clocks = Clocks()
    clock = LogClock(clocks)
    clocks.skew_us = HOUR
    first = stamp(clock, clocks)
    clocks.skew_us = 0
    clocks.seconds += 10
    assert clock.now_us() == first + 9_000_000, "a retry due in nine seconds waits ten, not an hour"
    assert stamp(clock, clocks) == first + 9_000_000
    clocks.seconds += 10 * 3_600
    assert stamp(clock, clocks) == clocks.wall_us()


def test_the_clock_continues_from_the_newest_stamp_of_another_leader() -> None:
    clocks = Clocks()
    clock = LogClock(clocks)
    clock.met(clocks.wall_us() + HOUR, clocks.seconds)
    ahead = clock.now_us()
    assert ahead == clocks.wall_us() + HOUR
    clocks.seconds += 10
    clock.met(ahead, clocks.seconds)
    assert clock.now_us() == ahead + 9_000_000, "the same entry, met again, does not set it back"
    clock.met(clocks.wall_us(), clocks.seconds)
    assert clock.now_us() == clocks.wall_us(), "that leader has rewound it"


def test_a_rewind_is_void_once_another_leader_has_stamped() -> None:
    clocks = Clocks()
    clock = LogClock(clocks)
    clock.rewind()
    clock.met(clocks.wall_us() + HOUR, clocks.seconds)
    assert stamp(clock, clocks) == clocks.wall_us() + HOUR
    clock.rewind()
    assert stamp(clock, clocks) == clocks.wall_us()


@given(
    st.lists(
        st.tuples(st.floats(0, 5_000), st.integers(-2 * HOUR, 2 * HOUR), st.booleans()),
        max_size=30,
    )
)
def test_a_wall_clock_set_back_neither_reverses_time_nor_shortens_a_pause(
    steps: list[tuple[float, int, bool]],
) -> None:
    clocks = Clocks()
    clock = LogClock(clocks)
    last, stamps = 0, list[tuple[float, int]]()
    for passed, skew_us, stamps_now in steps:
        clocks.seconds += passed
        clocks.skew_us = min(clocks.skew_us, skew_us)
        now = stamp(clock, clocks) if stamps_now else clock.now_us()
        if stamps_now:
            assert now >= last
            last = now
            stamps.append((clocks.seconds, now))
        for at, then in stamps:
            assert now - then <= (clocks.seconds - at) * 1_000_000 + 1
