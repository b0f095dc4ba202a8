"""A broker's threads reuse the memory that other threads have freed."""

import platform
import subprocess
import sys

import pytest

_PROGRAM = """
import os
from concurrent.futures import ThreadPoolExecutor
from holdfast.chaos.proc import anonymous_bytes
from holdfast.rpc.process.malloc import keep_freed_memory
assert keep_freed_memory()
for thread in [ThreadPoolExecutor(1) for _ in range(6)]:
    thread.submit(lambda: len(b"x" * (8 << 20))).result()
    print(anonymous_bytes(os.getpid()) // 1024)
"""


@pytest.mark.skipif(platform.libc_ver()[0] != "glibc", reason="the settings are glibc's")
def test_memory_does_not_rise_when_work_moves_between_threads():
    first_kib, *_, last_kib = map(int, subprocess.check_output([sys.executable, "-c", _PROGRAM]).split())
    assert last_kib - first_kib < 16 << 10
