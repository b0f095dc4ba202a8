"""Brokers keep the log since the last backup, within limits, and nothing if there was no backup."""

from dataclasses import replace

import pytest

from holdfast.chaos.sim import SimCluster
from holdfast.cluster import events
from holdfast.cluster.raft.settings import EngineSettings

from .snapshots_kit import publish_in_turn

SETTINGS = EngineSettings(keep_entries=4, keep_entries_for_laggards=8)
#: No log is longer than this unless it is kept for a backup.
SHORT = 16


@pytest.fixture(autouse=True)
def _measure_small_logs(monkeypatch):
    monkeypatch.setattr("holdfast.cluster.raft.journal._SAMPLE_BYTES", 500)


def cluster(**settings):
    sim = SimCluster(3, settings=replace(SETTINGS, **settings))
    sim.elect()
    publish_in_turn(sim, 20)
    sim.settle()
    return sim


def journals(sim):
    return [node.engine.core.journal for node in sim.nodes.values()]


def report_backup(sim, index=None):
    applied = sim.leader().engine.core.applied_index
    for node in sim.nodes.values():
        node.engine.keep_log_for_backup(applied if index is None else index)
    sim.run_for(0.5)
    return applied


def is_short(sim):
    return max(map(len, journals(sim))) < SHORT


@pytest.mark.parametrize("index", [None, 0], ids=["with an index", "without"])
def test_the_log_reaches_back_to_the_last_backup_also_after_a_crash(index, caplog):
    sim = cluster()
    assert is_short(sim)
    backup = report_backup(sim, index)
    for name in sim.nodes:
        sim.restart(name)
    sim.elect()
    publish_in_turn(sim, 30)
    assert max(journal.base_index for journal in journals(sim)) <= backup
    sim.settle()
    report_backup(sim, index)
    publish_in_turn(sim, 2)
    assert is_short(sim)
    assert "since the last backup" not in caplog.text


def test_the_log_reaches_back_to_a_backup_that_is_reported_late_and_without_an_index():
    sim = cluster()
    backup = sim.leader().engine.core.applied_index
    publish_in_turn(sim, SETTINGS.keep_entries)
    report_backup(sim, 0)
    publish_in_turn(sim, 20)
    assert max(journal.base_index for journal in journals(sim)) <= backup


def test_the_log_is_kept_after_a_backup_that_took_too_long():
    sim = cluster()
    applied = report_backup(sim, 2)
    publish_in_turn(sim, 30)
    assert max(journal.base_index for journal in journals(sim)) <= applied


@pytest.mark.parametrize(
    ("settings", "reason"),
    [({"keep_bytes_for_laggards": 30_000}, "too much space"), ({"keep_for_backup": 5.0}, "too old")],
)
def test_the_log_is_given_up_when_backups_stop(settings, reason, caplog):
    sim = cluster(**settings)
    report_backup(sim)
    publish_in_turn(sim, 20, size=1000)
    assert min(map(len, journals(sim))) > 20
    sim.run_for(settings.get("keep_for_backup", 0))
    publish_in_turn(sim, 20, size=1000)
    assert is_short(sim)
    assert caplog.text.count(reason) == 3
    assert [node.events.count(events.BackupLeftBehind()) for node in sim.nodes.values()] == [1, 1, 1]


def test_full_brokers_free_the_log_of_a_backup():
    sim = cluster()
    report_backup(sim)
    publish_in_turn(sim, 30)
    for node in sim.nodes.values():
        node.engine.core.commit_store()
        node.store.disk_free = SETTINGS.storage_reserve - 1
    sim.run_for(2.0)
    assert is_short(sim)
