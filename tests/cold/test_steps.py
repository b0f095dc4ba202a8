"""Every way of reading or removing cold records works, and no step of a broker waits long for the disk."""

import pytest

from holdfast import GroupDefinition
from holdfast.chaos.sim.environment.cold_disk import ColdView
from holdfast.chaos.sim.environment.disk import EMPTY_DISK
from holdfast.chaos.sim.plans.plan import Plan
from holdfast.chaos.sim.sabotage import NONE
from holdfast.chaos.sim.scenarios.cold_data import READERS, REMOVERS, ColdData
from holdfast.cluster.delivery.group.join import lease_recovery
from holdfast.cluster.levels import LATEST
from holdfast.cluster.raft.disk_reads import DiskReads
from holdfast.rpc.access.dead_letters import LetterAccess, is_copy_of_origin
from holdfast.rpc.services.consume import subscribe
from holdfast.storage import journal

STEPS = [*READERS, *REMOVERS]


def play(step, seed=2):
    run = ColdData(Plan(seed, 3, 0, 0, (), level=LATEST, scenario="cold_data"), NONE)
    try:
        run.play([step])
    finally:
        run.front.close()
    return run.violations


@pytest.mark.parametrize(
    "step", [pytest.param(it, marks=[pytest.mark.quick] * (it == "replays")) for it in STEPS]
)
def test_no_step_waits_long_for_the_disk(step):
    assert play(step) == []


@pytest.mark.release
@pytest.mark.parametrize("step", STEPS)
def test_each_step_stalls_a_broker_that_takes_all_rows_for_cached(step, monkeypatch):
    begin = DiskReads.__init__
    monkeypatch.setattr(DiskReads, "__init__", lambda self, store, _, wake: begin(self, store, None, wake))
    monkeypatch.setattr(ColdView, "is_cached", lambda *_: True)
    monkeypatch.setattr(ColdView, "cached_rows", lambda self, table, start, rows: rows)
    assert {each.promise for each in play(step)} == {"disk-stall"}


@pytest.mark.parametrize(
    "step",
    [
        "merged-replay",
        "retention",
        *(pytest.param(it, marks=pytest.mark.release) for it in ("group-by-key", "catch-up")),
    ],
)
def test_a_step_ends_even_if_the_kernel_calls_every_row_cold(step, monkeypatch):
    monkeypatch.setattr(ColdView, "is_cached", lambda *_: False)
    assert play(step) == []


def test_a_full_disk_still_deletes_cold_entries(monkeypatch):
    def delete_dropped(self):
        # Each disk fills up just when its broker has listed the entries.
        if len(journal.dropped(self._store.writer(), 100)) == 100:
            self._store.disk_free = 0
            full.add(self)
        stock(self)
        if not journal.has_dropped(self._store.writer()):
            self._store.disk_free = EMPTY_DISK

    stock, full = DiskReads.delete_dropped, set()
    monkeypatch.setattr(DiskReads, "delete_dropped", delete_dropped)
    monkeypatch.setattr("holdfast.cluster.raft.disk_reads._DELETIONS", 1)
    assert play("delete") == []
    assert len(full) == 3


def test_a_redrive_compares_letters_with_their_cold_originals(monkeypatch):
    # A caller that may not publish to the topic takes this path.
    def refusal(self, reader, planned):
        compared.append(is_copy_of_origin(reader, planned.found.letter))

    compared = []
    monkeypatch.setattr(LetterAccess, "redrive_refusal", refusal)
    assert play("redrive") == []
    assert compared == [True] * 120


def test_a_worker_that_returns_late_keeps_its_cold_records(monkeypatch):
    def claiming(start, **limits):
        start.holding.add(topic="old", base=10, runs=[0, 50])
        return check_start(start, **limits)

    def noting(*arguments, **options):
        kept.extend(found := resume(*arguments, **options))
        return found

    async def step(run, bus):
        await bus.create_group("g", GroupDefinition(topics=["old"], ordering="key"))
        await bus.receive("g", max_records=1, wait=1)
        await run.evict()
        monkeypatch.setattr(subscribe, "check_start", claiming)
        async with bus.join("g"):
            await run.until(lambda _: kept)

    kept, check_start, resume = [], subscribe.check_start, lease_recovery.resume
    monkeypatch.setattr(lease_recovery, "resume", noting)
    monkeypatch.setattr("holdfast.chaos.sim.environment.cold_disk.LONGEST_WAIT_S", 0.02)
    monkeypatch.setitem(READERS, "claims", step)
    assert play("claims") == []
    assert [(each.base, list(each.runs)) for each in kept] == [(10, [0, 50])]
