"""The simulator's guest ``archive`` passes with a faulty store, and notices an archive that stands still."""

from holdfast.chaos.sim.__main__ import main
from holdfast.chaos.sim.environment.bucket import FaultyBucket
from holdfast.chaos.sim.plans.plan import Plan
from holdfast.chaos.sim.run import run
from holdfast.cluster.levels import LATEST

SHORT = Plan(49, 1, 1, 1.0, (), guests=("archive",), level=LATEST)


def test_a_seed_passes_while_its_topics_are_archived_and_erased(capsys):
    assert main(["--seed=3", "--guest=archive", "--guest=erasers", "--no-shrink"]) == 0
    assert "store_write=" in capsys.readouterr().out


def test_a_run_repeats_exactly():
    assert run(SHORT) == run(SHORT)


def test_records_that_stay_local_are_noticed(monkeypatch):
    write = FaultyBucket.write

    async def lose_chunks(self, name, data):
        if not name.endswith(".chunks"):
            await write(self, name, data)

    monkeypatch.setattr(FaultyBucket, "write", lose_chunks)
    monkeypatch.setattr("holdfast.chaos.sim.clients.archiving._FINISH_S", 2.0)
    assert {each.promise for each in run(SHORT).violations} == {"archive-stuck"}
