"""Repeats a test's timeout, because an event loop only logs one that interrupts a callback.

The tests of the last release load a copy of this plugin, so it imports nothing of the package ``tests``.
"""

import signal

import pytest


@pytest.hookimpl(wrapper=True, optionalhook=True)
def pytest_timeout_set_timer():
    is_set = yield
    seconds, _ = signal.getitimer(signal.ITIMER_REAL)
    signal.setitimer(signal.ITIMER_REAL, seconds, seconds)
    return is_set
