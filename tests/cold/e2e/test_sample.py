"""A sample of each service's tests also passes with all rows cold."""

import subprocess
import sys

import pytest

from holdfast.rpc.process.node_services import SERVICES

pytestmark = pytest.mark.not_with_secure("runs other tests")

SAMPLE = [
    "tests/archive/test_calls.py",
    "tests/archive/test_gaps.py",
    "tests/backup/e2e/test_call.py",
    "tests/changes/test_list.py",
    "tests/compaction/test_compacted_topics.py",
    "tests/compaction/test_deletions.py",
    "tests/erasure/test_withdrawal_service.py",
    "tests/filters/test_simulated_cluster.py",
    "tests/groups/test_position.py",
    "tests/groups/test_recalls.py",
    "tests/groups/test_seek_preview.py",
    "tests/groups/test_service.py",
    "tests/monitoring/test_lag_service.py",
    "tests/monitoring/test_summaries.py",
    "tests/replay/test_cuts.py",
    "tests/replay/test_merged_replay.py",
    "tests/replay/test_windows.py",
    "tests/retention/test_missed_records.py",
    "tests/retries/test_stuck_records.py",
    "tests/retries/test_waiting_records.py",
    "tests/testbus/test_every_call.py",
    "tests/timers/test_firing.py",
    "tests/topics/test_service.py",
    "tests/transactions/test_service.py",
]


@pytest.mark.timeout(600)
def test_the_sample_passes_and_calls_every_service(pytestconfig):
    command = [sys.executable, "-m", "pytest", "--cold", "-q", "-m", "not release", *SAMPLE]
    run = subprocess.run(command, cwd=pytestconfig.rootpath, capture_output=True, text=True, check=False)
    assert run.returncode == 0, run.stdout + run.stderr
    summary = dict(line.split(": ", 1) for line in run.stdout.splitlines() if ": " in line)
    assert int(summary["refused reads"]) > len(SERVICES)
    missing = {service.__name__ for service in SERVICES} - set(summary["called services"].split())
    assert not missing, "add a test of these services to SAMPLE"
