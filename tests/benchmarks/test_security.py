"""The benchmark of permissions asks what a broker asks."""

from __future__ import annotations

from benchmarks.security import check_micros


def test_the_check_can_be_measured() -> None:
    assert check_micros(grants=100, calls=10) > 0
