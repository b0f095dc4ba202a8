"""A vacuum keeps what a broker still needs, and no other byte."""

import json
import signal
import subprocess
import sys

import pytest

from holdfast.cli.run import run
from holdfast.cluster.commands import decode_entry, encode_audited, encode_entry, encode_op
from holdfast.cluster.compaction.draft import RewriteDraft
from holdfast.cluster.compaction.reclaiming import Reclaiming
from holdfast.cluster.erasure.stripping import strip
from holdfast.cluster.erasure.vacuum import vacuum
from holdfast.errors import FailedPreconditionError, StorageFullError
from holdfast.storage import erasures, journal, partitions
from holdfast.storage.damage import DamagedRowError
from holdfast.storage.identity import open_existing, open_store
from holdfast.storage.lmdb_store import LmdbStore
from holdfast.storage.port import Table
from holdfast.v1 import erasures_pb2, log_pb2
from tests.support.replica_kit import Replica, append, trim

GONE, KEPT = b"bytes-that-were-removed", b"bytes-that-are-wanted"


def fill(replica):
    """Leave a removed batch, and a delayed record that was cancelled, in entries that others keep."""
    short, long = replica.topic("short"), replica.topic("long")
    replica.run(append(short, fill=GONE), append(long, fill=KEPT), append(404, fill=GONE))
    kept = append(long, fill=KEPT)
    ((each,), at) = decode_entry(encode_entry(0, [kept]))[1], len(encode_entry(0, []))
    delays = [log_pb2.DelayItem(topic_id=short, name=GONE.decode(), due_us=9, length=len(GONE))]
    delays.append(log_pb2.DelayItem(topic_id=short, name=GONE.decode()))
    both = log_pb2.TransactOp(transaction_id=b"t" * 16, keep_ms=9000, appends=[each.op.append], delays=delays)
    replica.do(encode_op(log_pb2.Op(transact=both), [kept[each.blob_start - at :], GONE]))
    replica.do(trim(short, 0, 1))
    replica.store.persist()


def batches(store):
    with store.read() as r:
        rows = [row for t, p, _ in partitions.scan_states(r) for row in partitions.index_scan(r, t, p, 0)]
        return [partitions.read_batch(r, row, verify=True) for row in rows]


def log_bytes(replica):
    return b"".join(value for _, value in replica.w.scan(Table.JOURNAL))


def holding(folder, needle):
    return [path.name for path in folder.rglob("*") if path.is_file() and needle in path.read_bytes()]


@pytest.fixture
def stopped(tmp_path):
    """Return a data directory, and the batches that it holds."""
    store = open_store(tmp_path / "data", "c", "n1", 1 << 20)
    fill(Replica(store=store))
    wanted = batches(store)
    store.close()
    assert holding(tmp_path / "data", GONE)
    return tmp_path / "data", wanted


def reopened(folder):
    with open_existing(folder) as (store, _, _):
        return batches(store)


def test_the_state_and_unapplied_entries_stay_and_a_second_vacuum_strips_more():
    replica = Replica()
    fill(replica)
    replica.run(append(1, fill=b"second-round"), append(2), append(404, fill=GONE))
    applied = journal.read_meta(replica.w).applied_index
    journal.append(replica.w, applied + 1, 2, journal.EntryKind.COMMAND, encode_entry(5, [append(1)]))
    journal.set_term_and_vote(replica.w, 2, "n2")
    replica.store.commit()
    state, wanted, waiting = replica.dump(), batches(replica.store), journal.read(replica.w, applied + 1)
    assert vacuum(replica.store).stripped == 3
    assert (replica.dump(), batches(replica.store)) == (state, wanted)
    assert journal.read_meta(replica.w) == journal.RaftMeta(
        2, "n2", applied, applied, applied, 1, applied + 1
    )
    assert journal.read(replica.w, applied + 1) == waiting
    assert GONE not in log_bytes(replica)
    assert vacuum(replica.store).stripped == 0
    partitions.trim(replica.w, 1, 0, 2, 9)
    replica.store.commit()
    assert vacuum(replica.store).stripped == 1
    assert b"second-round" not in log_bytes(replica)
    assert batches(replica.store) == wanted[1:]


def test_entries_stay_whole_while_an_older_release_may_read_them():
    replica = Replica(level=3)
    replica.run(append(replica.topic(), fill=KEPT), append(404, fill=GONE))
    replica.store.commit()
    assert vacuum(replica.store).stripped == 0


@pytest.mark.parametrize("applied", [True, False])
def test_a_vacuum_waits_for_an_erase_that_has_begun(applied):
    replica = Replica()
    if applied:
        erasures.add(replica.w, b"id", b"")
    else:
        entry = encode_entry(5, [encode_op(log_pb2.Op(erase=erasures_pb2.Erasure(erase_id=b"id")))])
        journal.append(replica.w, 2, 1, journal.EntryKind.COMMAND, entry)
    replica.store.commit()
    with pytest.raises(FailedPreconditionError, match="has not finished"):
        vacuum(replica.store)


def test_a_batch_whose_index_row_is_missing_is_not_stripped():
    replica = Replica()
    fill(replica)
    replica.w.delete(Table.INDEX, replica.w.last_key(Table.INDEX))
    replica.store.commit()
    before = log_bytes(replica)
    with pytest.raises(DamagedRowError):
        vacuum(replica.store)
    assert log_bytes(replica) == before


def test_no_file_holds_the_removed_bytes_afterwards(stopped, capsys):
    folder, wanted = stopped
    assert run(["vacuum", "--data-dir", str(folder), "--json"]) == 0
    assert json.loads(capsys.readouterr().out)["node_id"] == "n1"
    assert (holding(folder, GONE), holding(folder, KEPT)) == ([], ["data.mdb"])
    assert reopened(folder) == wanted


def test_a_directory_in_use_or_without_data_is_refused(stopped, capsys, tmp_path):
    folder, wanted = stopped
    with open_existing(folder) as (store, _, _):
        assert run(["vacuum", "--data-dir", str(folder)]) == 1
        assert batches(store) == wanted
    assert "Stop that broker before a vacuum" in capsys.readouterr().err
    assert run(["vacuum", "--data-dir", str(tmp_path / "typo")]) == 1
    assert not (tmp_path / "typo").exists()


@pytest.mark.parametrize("known_before", [True, False])
def test_a_vacuum_without_space_changes_nothing(stopped, capsys, monkeypatch, known_before):
    def fail(*_):
        raise StorageFullError("no room to write table journal")

    folder, wanted = stopped
    if known_before:
        monkeypatch.setattr(LmdbStore, "_disk_free", lambda _: 1 << 20)
    else:
        monkeypatch.setattr(journal, "set_vacuumed", fail)
    assert run(["vacuum", "--data-dir", str(folder)]) == 1
    assert "nothing was changed" in capsys.readouterr().err
    assert [path.name for path in folder.glob("env-*")] == ["env-000001"]
    assert reopened(folder) == wanted


_KILLED = """
import os, signal, sys
from holdfast.cli.run import run
from holdfast.storage import data_directory, journal
{} = lambda *_: os.kill(os.getpid(), signal.SIGKILL)
run(["vacuum", "--data-dir", sys.argv[1]])
"""


@pytest.mark.parametrize("at", ["journal.set_vacuumed", "os.replace", "data_directory._remove_environment"])
def test_a_vacuum_that_is_killed_loses_nothing_and_can_be_repeated(stopped, at):
    folder, wanted = stopped
    killed = subprocess.run([sys.executable, "-c", _KILLED.format(at), str(folder)], check=False, timeout=120)
    assert killed.returncode == -signal.SIGKILL
    assert len(list(folder.glob("env-*"))) == 2
    store = open_store(folder, "c", "n1", 1 << 20)
    with store.read() as r:
        claims_vacuum = journal.read_vacuumed(r) > journal.FIRST_BASE_INDEX
    assert batches(store) == wanted
    store.close()
    assert claims_vacuum == (not holding(folder, GONE))
    assert run(["vacuum", "--data-dir", str(folder)]) == 0
    assert (holding(folder, GONE), reopened(folder)) == ([], wanted)


def test_a_stripped_entry_keeps_the_places_of_rewritten_batches():
    rewrite = {"partitions": [{"batches": [{"old_key": b"key", "old_row": b"row", "length": len(KEPT)}]}]}
    op = log_pb2.Op(erase_step={"rewrite": rewrite, "delayed": [{"name": GONE}]})
    entry = encode_entry(5, [encode_op(op, [KEPT])])
    wanted = [(journal.ROW_HEADER + entry.index(KEPT), len(KEPT))]
    row = strip(journal.JournalRow(2, 1, journal.EntryKind.COMMAND, entry), wanted, 2)
    assert GONE not in row.command
    assert decode_entry(row.command)[1][0].op.erase_step.rewrite == op.erase_step.rewrite


def test_compaction_can_still_free_a_stripped_entry():
    replica = Replica()
    first, second = replica.topic("a"), replica.topic("b")
    replica.run(append(first, fill=GONE * 20), append(second, fill=KEPT))
    index, draft = journal.read_meta(replica.w).last_index, RewriteDraft()
    draft.remove(replica.w, partitions.index_at(replica.w, first, 0, 0), [0])
    replica.do(encode_op(draft.op, draft.batches))
    replica.store.commit()
    assert vacuum(replica.store).stripped == 1
    replica.do(Reclaiming(replica.time_us).step(replica.w))
    assert journal.read(replica.w, index) is None
    assert KEPT in partitions.read_batch(replica.w, partitions.index_at(replica.w, second, 0, 0), verify=True)


SCHEDULE = {"schedule": {"record": {"key": GONE, "value": GONE, "headers": [{"name": "h", "value": GONE}]}}}
FAILURE = {"flows": [{"retries": [{"error": f"é {GONE}", "traceback": GONE}]}]}


@pytest.mark.parametrize(
    "fields",
    [
        {"set_schedule": SCHEDULE},
        {"pause_schedule": SCHEDULE},
        {"settle": FAILURE},
        {"transact": {"consume": [FAILURE]}},
        {"fire": {"delayed": [{"name": GONE}]}},
        {"route_step": {"counts": {"last_error": GONE}}},
        {"erase": {"topics": [GONE]}},
    ],
    ids=lambda fields: next(iter(fields)),
)
def test_a_wanted_batch_keeps_no_text_of_its_operation(fields):
    entry = encode_entry(5, [encode_audited(log_pb2.Op(**fields), KEPT, 5)])
    wanted = [(journal.ROW_HEADER + entry.index(KEPT), len(KEPT))]
    row = strip(journal.JournalRow(2, 1, journal.EntryKind.COMMAND, entry), wanted, 2)
    assert GONE not in row.command
    assert row.command.index(KEPT) == entry.index(KEPT)
    assert strip(row, wanted, 3) is row


def test_a_terminal_gets_a_progress_bar(stopped, capsys, monkeypatch):
    monkeypatch.setenv("FORCE_COLOR", "1")
    monkeypatch.setenv("TERM", "xterm")
    monkeypatch.setattr(sys.stderr, "isatty", lambda: True)
    assert run(["vacuum", "--data-dir", str(stopped[0])]) == 0
    assert "%" in capsys.readouterr().err
