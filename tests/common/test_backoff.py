"""Tests the rule by which clients and brokers lengthen their pauses."""

from holdfast.common.backoff import doubled


def test_a_pause_doubles_from_the_shortest_up_to_the_longest():
    pauses = [0.0]
    for _ in range(5):
        pauses.append(doubled(pauses[-1], 3.0, shortest=0.5))
    assert pauses[1:] == [0.5, 1.0, 2.0, 3.0, 3.0]


def test_the_longest_pause_wins_over_the_shortest():
    assert doubled(1.0, 30.0, shortest=60.0) == 30.0


def test_a_long_series_of_failures_does_not_overflow():
    assert [doubled(0.25, 4.0, times=times) for times in (0, 3, 5000)] == [0.25, 2.0, 4.0]
