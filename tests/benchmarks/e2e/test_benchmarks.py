"""Every benchmark runs to its end at a tiny size."""

import re
import subprocess
import sys
from pathlib import Path

import pytest

from benchmarks.__main__ import BENCHMARKS

ROOT = Path(__file__).resolve().parents[3]

#: These benchmarks start processes for each of their parts, so the test runs only some parts.
PARTS = {
    "compare": ["--systems=holdfast", "--workloads=sequential"],
    "check": ["--only", "live-groups"],
    "handlers": ["--alone", "--against", "--only", "busy-threads", "once-by-key", "latency"],
    "service": ["--only", "tutorial", "batched"],
    "receive": ["--alone", "--only", "1x1", "8x10"],
    "fleet": ["--alone"],
}


@pytest.mark.release(but=["compare"])
@pytest.mark.not_with_secure("benchmarks choose their own security")
@pytest.mark.parametrize("name", BENCHMARKS)
def test_each_benchmark_prints_figures(name, request):
    if name in ("check", "handlers"):
        request.getfixturevalue("released_tree")
    command = [sys.executable, "-m", "benchmarks", name, "--quick", *PARTS.get(name, ())]
    assert re.search(r"\d", subprocess.check_output(command, cwd=ROOT, text=True))
