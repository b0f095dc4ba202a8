"""The worker of the guide to long jobs notices a lost child, and finishes the job in a retry."""

import subprocess
import sys

import pytest

from holdfast.testing import embedded_broker_sync
from tests.docs.guide import blocks

FAULTY = """
import os, signal

def compress(page):
    if page == b"three" and not os.path.exists("failed"):
        os.mkdir("failed")
        {fault}
    return page
"""
FAULTS = {
    "killed": "os.kill(os.getpid(), signal.SIGKILL)",
    # This child brings its alarm forward, if it has one, so that the test need not wait for it.
    "hanging": "signal.alarm(min(signal.alarm(0), 1)); signal.pause()",
}


@pytest.mark.release(but=["killed"])
@pytest.mark.parametrize("fault", FAULTS)
def test_a_lost_child_fails_the_attempt(tmp_path, fault):
    (code,) = blocks("build/long-jobs.md", "Long and heavy jobs")
    code = code.replace("lzma", "faulty").replace('["draft", "report"]', '["report"]')
    (tmp_path / "faulty.py").write_text(FAULTY.format(fault=FAULTS[fault]))
    with embedded_broker_sync() as address:
        command = [sys.executable, "-c", code.replace("127.0.0.1:7450", address)]
        done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=60, check=False)
    assert done.stdout == "report page 2\nreport page 3\n", done.stderr
    assert "BrokenProcessPool" in done.stderr
