"""The soak counts the memory that a process uses, and none that the process has freed."""

import platform
import subprocess
import sys

import pytest

# Every hundredth block stays in use, so the freed blocks never reach the top of the heap.
_PROGRAM = """
from holdfast.chaos.soak.probe import own_rss_anon
print(own_rss_anon())
blocks = [b"x" * 50_000 + bytes([number % 256]) for number in range(1000)]
print(own_rss_anon())
blocks = blocks[99::100]
print(own_rss_anon())
"""


@pytest.mark.skipif(platform.libc_ver()[0] != "glibc", reason="only glibc can trim its heap")
def test_a_leak_counts_and_a_fragmented_heap_does_not():
    before, leaking, after = map(int, subprocess.check_output([sys.executable, "-c", _PROGRAM]).split())
    assert leaking - before > 40e6
    assert after - before < 5e6
