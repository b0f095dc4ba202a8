"""The drill ``bad-night``, small, on real brokers and workers."""

import asyncio

import pytest

from holdfast.chaos.drills.bad_night import BadNight
from holdfast.chaos.drills.stage import perform
from holdfast.chaos.drills.target import LocalTarget

SMALL = {"records": 1000, "partitions": 8, "watch_seconds": 1}
#: Other tests share the machine, and a broker that they starve must not cause an election.
PATIENT = {"HOLDFAST_RAFT_ELECTION_TIMEOUT_MIN_MS": "1500", "HOLDFAST_RAFT_ELECTION_TIMEOUT_MAX_MS": "2500"}


@pytest.mark.timeout(600)
@pytest.mark.not_with_secure("the drill does not sign in to the console")
@pytest.mark.release(but=["checkout"])
@pytest.mark.parametrize("workers", ["checkout", "last"])
def test_an_operator_gets_through_the_morning(tmp_path, monkeypatch, request, workers):
    for name, value in SMALL.items():
        monkeypatch.setenv(f"DRILL_{name.upper()}", str(value))
    if workers == "last":
        request.getfixturevalue("released_tree")
        monkeypatch.setenv("DRILL_CLIENTS_OF", workers)
    outcome = asyncio.run(perform(BadNight(), LocalTarget(tmp_path, settings=PATIENT), tmp_path, print))
    print(outcome.line())
    assert outcome.violations == []
    assert outcome.facts["jobs"] > 10
    assert min(float(outcome.facts[name]) for name in ("longest_step_s", "load_s", "restore_ratio")) > 0
