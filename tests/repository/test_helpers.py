"""The helpers that other tests rely on."""

import asyncio
import itertools
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.clocks import in_virtual_time
from tests.support.waiting import eventually, eventually_sync

BUSY_TEST = """
import time

def test_busy():
    end = time.process_time() + 1.1
    while time.process_time() < end:
        pass
"""


@in_virtual_time
async def test_eventually_returns_the_accepted_value_or_shows_the_last_one():
    numbers = itertools.count()
    assert await eventually(lambda: asyncio.sleep(0, next(numbers)), lambda n: n > 2) == 3
    with pytest.raises(AssertionError, match=r"still \[\] after 1 s\s+the log"):
        await eventually(list, timeout=1, explain=lambda: "the log")


def test_eventually_sync_does_the_same():
    assert eventually_sync(itertools.count().__next__, lambda n: n > 2, interval=0) == 3
    with pytest.raises(AssertionError, match=r"still \[\] after 0 s"):
        eventually_sync(list, timeout=0)


@pytest.mark.release
def test_stalls_reach_the_workers_of_xdist(tmp_path):
    (tmp_path / "test_busy.py").write_text(BUSY_TEST)
    options = [
        "--disable-plugin-autoload",
        "-p",
        "xdist",
        "-p",
        "tests.support.stalls",
        "-n1",
        "-rP",
        "--stall=7",
    ]
    output = subprocess.check_output(
        [sys.executable, "-m", "pytest", *options, tmp_path], cwd=Path(__file__).parents[2], text=True
    )
    assert "--stall=7 paused at" in output
