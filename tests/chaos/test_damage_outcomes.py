"""The sweep of damage names the outcome of rare faults, wherever their rows lie in the data file."""

import io
import re
import struct
from itertools import count

import pytest

from holdfast.chaos.damage.scene import Scene
from holdfast.chaos.damage.trial import FAILED, _judge
from holdfast.cluster.raft.agreement import Agreement
from holdfast.storage import state_hash
from holdfast.storage.damage import MOVE_ASIDE
from holdfast.storage.port import Table

DATA = "env-000001/data.mdb"
#: A page's header has 16 bytes, and says at byte 12 where the pointers to the page's rows end.
PAGE, HEADER, END_OF_POINTERS = 4096, 16, 12


@pytest.fixture
def scene(tmp_path):
    made = Scene(tmp_path, "stop", seed=1)
    yield made
    made._front.close()
    made._n2.store.close()


def outcome_with(scene, content):
    scene.files[DATA] = bytes(content)
    scene.restore_files()
    return _judge(scene, io.StringIO())


def test_a_broker_that_has_lost_its_applied_index_names_the_cure(scene):
    # One flipped bit puts this key out of order, so that a search also misses the keys beside it.
    outcome = outcome_with(scene, scene.files[DATA].replace(b"raft.applied", b"ra\xe6t.applied"))
    assert outcome.kind == "refused"
    assert "was not recorded, so this broker's data is damaged" in outcome.detail


def hide_rows(scene, table):
    """Return the data file with a page that hides most of a table's rows."""
    with scene._sim.nodes["n1"].store.read() as reader:
        key = max(reader.scan_keys(table))
    content = bytearray(scene.files[DATA])
    for found in re.finditer(re.escape(struct.pack("<H", len(key)) + key), scene.files[DATA]):
        struct.pack_into("<H", content, found.start() // PAGE * PAGE + END_OF_POINTERS, HEADER + 4)
    return content


@pytest.mark.parametrize(("is_proven", "kind"), [(True, "limit: hidden rows"), (False, FAILED)])
def test_replicas_may_differ_only_if_a_page_hides_rows(scene, monkeypatch, is_proven, kind):
    if not is_proven:
        monkeypatch.setattr(scene, "hides_rows", lambda tables: False)
    assert outcome_with(scene, hide_rows(scene, Table.MARK_AGES)).kind == kind


def test_a_broker_that_writes_other_rows_because_of_hidden_keys_stops(scene):
    outcome = outcome_with(scene, hide_rows(scene, Table.MARKS))
    assert (outcome.kind, MOVE_ASIDE in outcome.detail) == ("refused", True)


def test_hidden_rows_excuse_no_broker_that_has_written_other_rows(scene, monkeypatch):
    monkeypatch.setattr(Agreement, "next_check", lambda *_: None)
    outcome = outcome_with(scene, hide_rows(scene, Table.MARKS))
    assert (outcome.kind, "has written other rows" in outcome.detail) == (FAILED, True)


def test_an_alarm_between_brokers_that_write_the_same_rows_is_false(scene, monkeypatch):
    write, numbers = state_hash.write, count(1)
    monkeypatch.setattr(state_hash, "write", lambda w, _: write(w, next(numbers).to_bytes(8)))
    outcome = outcome_with(scene, scene.files[DATA])
    assert (outcome.kind, "a false alarm" in outcome.detail) == (FAILED, True)
