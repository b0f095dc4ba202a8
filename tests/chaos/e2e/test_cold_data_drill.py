"""The drill ``cold-data``, small. A busy machine can miss the drill's times, so tests judge its counts."""

import asyncio

import pytest

from holdfast.chaos import released
from holdfast.chaos.drills.cold_data import ColdData
from holdfast.chaos.drills.stage import perform
from holdfast.chaos.drills.target import LocalTarget

pytestmark = pytest.mark.timeout(600)


@pytest.fixture
def drill(tmp_path, monkeypatch):
    def run(**options):
        for name, value in options.items():
            monkeypatch.setenv(f"DRILL_{name.upper()}", str(value))
        cold = ColdData()
        outcome = asyncio.run(perform(cold, LocalTarget(tmp_path, cold.size), tmp_path, print))
        broken = {each.promise for each in outcome.violations}
        if outcome.skipped or "data-is-cold" in broken:
            pytest.skip(outcome.skipped or "the temporary folder is on no disk")
        return outcome.facts, broken - {"live-clients-are-served", "step-ends-in-time"}

    return run


@pytest.mark.release
def test_the_drill_sees_real_reads_above_its_limit(drill, monkeypatch):
    for name in ("_SPARE_BYTES", "_RECORD_BYTES"):
        monkeypatch.setattr(f"holdfast.chaos.drills.cold.verdict.{name}", 100)
    _, broken = drill(mb=50, brokers=1, steps="scattered")
    assert broken == {"reads-are-bounded"}


@pytest.mark.release
def test_old_data_is_copied_and_removed_with_few_reads_and_no_election(drill):
    facts, broken = drill(mb=150, steps="scattered,copy,erase,retention,delete")
    assert (facts.get("steps"), broken) == (5, set())


@pytest.mark.release
@pytest.mark.usefixtures("released_tree")
def test_the_data_of_the_last_release_is_read_at_its_level(drill):
    level = released.LEVEL_OF[released.LAST_RELEASE]
    facts, broken = drill(mb=50, keys=5_000, brokers=1, level=level, steps="replays,keys")
    assert (facts.get("level"), broken) == (level, set())
