"""The last line of a soak, and when all is well."""

from __future__ import annotations

from dataclasses import replace
from types import SimpleNamespace
from typing import cast

from holdfast.chaos.soak.__main__ import verdict
from holdfast.chaos.soak.ledger import Ledger
from holdfast.chaos.soak.returns import Return
from holdfast.chaos.soak.run import Soak
from holdfast.chaos.soak.watch import Watch

from .kit import watch


def soak(seen: Watch, published: int = 1000) -> Soak:
    for wiped, by in ((False, "log"), (True, "snapshot")):
        seen.returns.append(Return("n3", 100.0, 10.0, wiped, by, 50, 0.5, led=not wiped))
    load = SimpleNamespace(ledger=Ledger(), published=published, unknown=0, slowest_publish=0.1)
    routes = SimpleNamespace(name="routes", rounds=5, passed=5)
    return cast(
        Soak,
        SimpleNamespace(watch=seen, load=load, activities=[routes], problems=[], seconds=1800.0, own_cpu=0.1),
    )


def test_a_steady_run_is_well() -> None:
    line, _, well = verdict(soak(watch()))
    assert well
    assert line.startswith("soak: minutes=30 published=1000 lost=0 duplicated=0 ")
    assert " heap_mb_first=25 heap_mb_last=25 rss_mb_first=80 rss_mb_last=80 disk_mb_first=50 " in line
    assert line.endswith(" flat=yes")


def test_a_short_run_finds_a_table_that_grows() -> None:
    seen = watch(seconds=180)
    for at, sample in seen.nodes["n1"]:
        sample.rows["producers"] += int(at * 10)
    line, notes, well = verdict(soak(seen))
    assert not well
    assert line.endswith(" flat=no")
    assert [note.partition(":")[0] for note in notes if "NOT FLAT" in note] == ["n1 rows of producers"]


def test_a_short_run_names_what_it_cannot_judge() -> None:
    line, notes, well = verdict(soak(watch("heap", seconds=180)))
    assert well
    assert line.endswith(" flat=partly")
    (note,) = [note for note in notes if "n2 heap" in note]
    assert note.startswith("NOT JUDGED: client heap, client blocks, n1 heap, n1 blocks, n1 data, ")
    assert "producers" not in note
    assert "more than 12 minutes" in note


def test_a_sawtooth_whose_troughs_rise_fails_even_a_short_run() -> None:
    seen = watch(seconds=600)
    for at, sample in seen.nodes["n1"]:
        sample.rows["journal"] += int(at * 10)
    line, _, well = verdict(soak(seen))
    assert not well
    assert line.endswith(" flat=no")


def test_a_run_that_shows_nothing_is_not() -> None:
    assert not verdict(soak(watch(), published=0))[2]
    seen = watch()
    # Each of them was killed once: what is left of the judged series is the client's own.
    seen.restarted.update(seen.nodes)
    _, notes, well = verdict(soak(seen))
    assert not well
    assert any("no broker ran all the time" in note for note in notes)


def test_a_run_that_killed_no_leader_is_not() -> None:
    run = soak(watch())
    run.watch.returns[:] = [replace(each, led=False) for each in run.watch.returns]
    line, notes, well = verdict(run)
    assert not well
    assert " leaders_killed=0 " in line
    assert "PROBLEM no leader was killed" in notes


def test_an_acknowledged_but_undelivered_record_counts_as_lost() -> None:
    run = soak(watch())
    run.load.ledger.note_ack(7, 0, 0)
    line, _, well = verdict(run)
    assert not well
    assert " lost=1 " in line


def test_an_activity_without_progress_fails_the_run() -> None:
    run = soak(watch())
    run.activities[0].passed = 0
    _, notes, well = verdict(run)
    assert not well
    assert "PROBLEM routes made no progress" in notes


def test_one_failed_round_fails_the_run() -> None:
    run = soak(watch())
    run.problems.append("routes, round 3: TimeoutError()")
    line, _, well = verdict(run)
    assert not well
    assert " problems=1 " in line
