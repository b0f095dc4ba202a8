"""The steps of an erasure, as leaders plan them and the state machine applies them."""

from unittest.mock import Mock

from holdfast.backup.erasing import erase_again
from holdfast.cluster.commands import carries_batches
from holdfast.cluster.erasure import search
from holdfast.cluster.erasure.search import hash_key
from holdfast.cluster.state.erase import progress_of_erasure
from holdfast.cluster.state.limits import StateLimits
from holdfast.storage import erasures, journal
from holdfast.v1 import erasures_pb2
from tests.support.erase_kit import erase, finish, held, plan
from tests.support.replica_kit import delete
from tests.support.routing_kit import Routed, record, set_route


def test_each_step_may_come_from_another_leader_and_counts_once(monkeypatch):
    monkeypatch.setattr(search, "SLICE_RECORDS", 50)
    bus = Routed("t")
    for number in range(20):
        bus.publish("t", record(b"gone", b"ada"), record(b"%d" % number, b"bob"), partition=number // 10)
    bus.do(erase("t"))
    bus.publish("t", record(b"written meanwhile", b"ada"), partition=1)
    first = plan(bus)
    assert not carries_batches(first), "a full disk would refuse it"
    bus.do(first)
    assert bus.refused(first)[0] == "FENCED"
    assert finish(bus) > 3
    assert held(bus, "t") == [*((b"bob", b"%d" % n) for n in range(20)), (b"ada", b"written meanwhile")]
    assert progress_of_erasure(bus.w, 1).records == 20


def test_a_search_that_finds_nothing_stores_its_progress(monkeypatch):
    monkeypatch.setattr(search, "SLICE_RECORDS", 1)
    bus = Routed("t")
    for _ in range(60):
        bus.publish("t", record(b"v", b"bob"))
    bus.do(erase("t"))
    bus.do(plan(bus))
    progress = progress_of_erasure(bus.w, 1)
    assert (progress.searched, progress.total, progress.finished_at) == (50, 60, 0)


def test_a_compacted_topic_gets_a_tombstone_that_later_erases_leave():
    bus = Routed()
    bus.topic("t", 2, compact_after_ms=60_000)
    bus.publish("t", record(b"old", b"ada"), record(b"new", b"ada"), record(b"v", b"bob"), partition=1)
    for erase_id, key in ((b"1", b"ada"), (b"2", b"ada"), (b"3", b"nobody")):
        bus.do(erase("t", key=key, erase_id=erase_id))
        finish(bus)
        assert held(bus, "t") == [(b"bob", b"v"), (b"ada", b"")]


def test_copies_that_routes_make_meanwhile_go_too_and_copies_of_new_records_stay():
    bus = Routed("c", "b", "a")
    bus.do(set_route("ab", "a", to="b"))
    bus.do(set_route("bc", "b", to="c"))
    bus.publish("a", record(b"gone", b"ada"))
    bus.do(erase("a", "b", "c"))
    bus.publish("a", record(b"new", b"ada"))
    bus.drain()
    finish(bus)
    assert [held(bus, name) for name in "abc"] == [[(b"ada", b"new")]] * 3


def test_a_step_of_a_route_that_was_planned_before_the_erase_is_refused():
    bus = Routed("a", "b")
    bus.do(set_route("ab", "a", to="b"))
    bus.publish("a", record(b"gone", b"ada"), record(b"v", b"bob"))
    steps = bus.plan()
    bus.do(erase("a"))
    finish(bus)
    bus.commit(steps)
    bus.drain()
    assert held(bus, "b") == [(b"bob", b"v")]


def test_a_topic_that_is_deleted_meanwhile_holds_nothing_up():
    bus = Routed("a", "b")
    for name in "ab":
        bus.publish(name, record(b"gone", b"ada"))
    bus.do(erase("a", "b"))
    stale = plan(bus)
    bus.do(delete("a"))
    assert bus.refused(stale)[0] == "UNKNOWN_TOPIC"
    finish(bus)
    assert held(bus, "b") == []


def test_ids_and_bounds():
    bus = Routed("t", limits=StateLimits(max_running_erasures=2, max_erasure_bytes=100))
    for erase_id in (b"1", b"1", b"2"):
        bus.do(erase("t", erase_id=erase_id))
    assert bus.refused(erase("t", key=b"bob", erase_id=b"1"))[1] == {"field": "erase_id"}
    assert bus.refused(erase("t", erase_id=b"3"))[0] == "LIMIT_EXCEEDED"
    finish(bus)
    bus.do(erase("t", erase_id=b"3"))
    assert [number for number, _ in erasures.scan_definitions(bus.w)] == [2, 3]
    assert erasures.find(bus.w, b"1") is None


def test_an_older_level_refuses_it():
    assert Routed("t", level=3).refused(erase("t"))


def test_restored_data_from_before_an_upgrade_is_erased_too():
    bus = Routed("t", level=1)
    bus.publish("t", record(b"gone", b"ada"), record(b"v", b"bob"))
    journal.set_term_and_vote(bus.w, 1, None)
    erasure = erasures_pb2.Erasure(erase_id=b"id", patterns=["*"], key_hashes=[hash_key(b"ada")])
    assert erase_again(bus.store, [(7, erasure.SerializeToString())], "n1", bus.time_us, Mock()) == 1
    assert held(bus, "t") == [(b"bob", b"v")]
