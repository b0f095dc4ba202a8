"""``make bench-check``: this checkout beside a release."""

import subprocess
import sys

import pytest

from benchmarks.compare import check
from benchmarks.peers.holdfast import Cluster
from holdfast.chaos import released


def rounds(workload, name, *values):
    return [{workload: {"figures": {name: value}}} for value in values]


@pytest.mark.parametrize(("rate", "worse"), [(200, False), (81, False), (79, True)])
def test_a_rate_may_fall_by_a_fifth(rate, worse):
    (row,) = check.rows(rounds("group", "rate", rate), rounds("group", "rate", 100))
    assert row.worse is worse
    assert ("WORSE" in str(row)) is worse


@pytest.mark.parametrize(("latency", "worse"), [(0.5, False), (1.2, False), (1.3, True)])
def test_a_latency_is_worse_when_it_rises(latency, worse):
    (row,) = check.rows(rounds("latency-1000", "p50", latency), rounds("latency-1000", "p50", 1.0))
    assert row.worse is worse


def test_a_round_that_was_slow_on_both_sides_changes_no_ratio():
    (row,) = check.rows(rounds("group", "rate", 90, 9, 45), rounds("group", "rate", 100, 10, 50))
    assert row.ratios == [0.9, 0.9, 0.9]


def test_a_reading_workload_runs_after_the_one_that_fills_its_topic():
    assert check.with_needed(["group", "sequential"]) == ["sequential", "pipelined-100", "group"]


def test_an_unknown_commit_is_no_verdict(capsys):
    assert check.main(["--against", "no-such-commit"]) == 2
    assert "no-such-commit" in capsys.readouterr().err


def test_the_release_runs_its_own_client_with_the_workloads_of_this_checkout(tmp_path):
    tree = released.source(released.LAST_RELEASE)
    program = (
        "import os, benchmarks, holdfast; print(holdfast.__file__, os.path.realpath(benchmarks.__file__))"
    )
    client, workloads = subprocess.check_output(
        [sys.executable, "-c", program], env=Cluster(tmp_path, tree).client_environment(), text=True
    ).split()
    assert client.startswith(str(tree))
    assert not workloads.startswith(str(tree.resolve()))
