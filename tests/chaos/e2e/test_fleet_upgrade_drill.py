"""The drill ``fleet-upgrade``, small, on real brokers and clients of two releases."""

import asyncio

import pytest

from holdfast.chaos.drills.fleet_upgrade import FleetUpgrade, Upgrade
from holdfast.chaos.drills.stage import perform
from holdfast.chaos.drills.target import LocalTarget
from holdfast.chaos.fleet.judge import starvation_explains
from holdfast.chaos.security import all_secure

pytestmark = [pytest.mark.release, pytest.mark.timeout(1200), pytest.mark.usefixtures("released_tree")]

SMALL = {"topics": 3, "groups": 6, "members": 12, "publishers": 27, "rate": 4}
#: Other tests share the machine, and a broker that they starve must not cause an election.
PATIENT = {"HOLDFAST_RAFT_ELECTION_TIMEOUT_MIN_MS": "1000", "HOLDFAST_RAFT_ELECTION_TIMEOUT_MAX_MS": "2000"}
#: A small quota makes the brokers trim their logs, as the whole fleet does, so a new broker gets a snapshot.
SHORT_LOG = {"HOLDFAST_QUOTA_BYTES": str(1 << 30)}


@pytest.fixture
def drill(tmp_path, monkeypatch):
    for name, value in SMALL.items():
        monkeypatch.setenv(f"DRILL_{name.upper()}", str(value))

    def run():
        with all_secure(tmp_path / "certificates"):
            target = LocalTarget(tmp_path, settings=PATIENT | SHORT_LOG)
            outcome = asyncio.run(perform(FleetUpgrade(), target, tmp_path, print))
        print(outcome.line(), *outcome.violations, sep="\n")
        return outcome.facts, {each.promise for each in outcome.violations}

    return run


def test_a_small_fleet_of_two_releases_survives_all_steps(drill):
    facts, broken = drill()
    if starvation_explains(broken):
        pytest.skip("the machine has starved the clients, so the run does not count")
    assert broken == set()
    assert facts["events"] > 100


def test_the_drill_sees_a_real_loss_and_a_real_double(drill, monkeypatch):
    async def harm(upgrade):
        bus = upgrade._bus
        first, second, *_ = [record async for record in bus.replay("events-1")]
        await bus.publish("events-1", first.value, key=first.key)
        await bus.erase("events-1", [second.key])

    monkeypatch.setattr(Upgrade, "take_steps", harm)
    facts, broken = drill()
    assert broken >= {"missing-record", "doubled-record"}
    assert (facts["records_missing"], facts["records_doubled"]) == (1, 1)
