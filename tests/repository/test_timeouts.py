"""A test's timeout repeats, so that no event loop can swallow it and hang the run."""

import signal

import pytest


@pytest.mark.timeout(100, method="signal")
def test_the_timeout_of_each_test_repeats():
    _, interval = signal.getitimer(signal.ITIMER_REAL)
    assert interval == pytest.approx(100, abs=5)
