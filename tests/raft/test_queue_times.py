"""What brokers know of waiting times."""

from __future__ import annotations

from holdfast.cluster.raft.queue_times import QueueClock


def test_a_follower_learns_how_long_operations_wait_at_the_leader() -> None:
    clock = QueueClock()
    clock.passed_on(0.1, 1.0)  # a distant leader without load
    assert clock.read().waited_s == 0
    clock.passed_on(0.15, 2.0)
    times = clock.read()
    assert (round(times.waited_s, 6), times.entries) == (0.05, 2)


def test_the_fastest_write_is_forgotten_in_time() -> None:
    clock = QueueClock()
    assert clock.read().flush_s == 0
    clock.flushed(0.002, 0.0)
    clock.flushed(0.005, 10.0)
    clock.flushed(0.005, 31.0)
    assert clock.read().flush_s == 0.002
    clock.flushed(0.006, 62.0)
    assert clock.read().flush_s == 0.005
