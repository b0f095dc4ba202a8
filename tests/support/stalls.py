"""``pytest --stall=SEED``: pause tests at random moments, as an overloaded machine does."""

import ctypes
import random
import signal

import pytest

SECONDS = 0.4
PER_TEST = 2


def pytest_addoption(parser):
    parser.addoption(
        "--stall", type=int, metavar="SEED", help=f"pause each test up to {PER_TEST} times for {SECONDS} s"
    )


@pytest.hookimpl(wrapper=True)
def pytest_runtest_call(item):
    """Stall a test at moments that depend on the seed and its name, whichever process runs it."""
    seed = item.config.getoption("--stall")
    if seed is None:
        return (yield)
    rng = random.Random(f"{seed} {item.nodeid}")
    # The delays range from 3 ms to 1 s of processor time, so that they hit both short and long tests.
    delays = [10 ** rng.uniform(-2.5, 0) for _ in range(PER_TEST)]

    def arm():
        # pytest-timeout owns the timer of real time.
        signal.setitimer(signal.ITIMER_PROF, delays.pop() if delays else 0)

    def stall(_, frame):
        item.add_report_section("call", "stall", f"--stall={seed} paused at {frame}\n")
        # PyDLL keeps the interpreter's lock, so the other threads pause too.
        ctypes.PyDLL(None).usleep(int(SECONDS * 1e6))
        arm()

    signal.signal(signal.SIGPROF, stall)
    arm()
    try:
        return (yield)
    finally:
        delays.clear()
        arm()
