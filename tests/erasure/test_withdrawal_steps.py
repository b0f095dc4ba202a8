"""A withdrawal removes the listed records and their later copies, and nothing else."""

from unittest.mock import Mock

import pytest
from msgspec.structs import replace

from holdfast.backup.erasing import erase_again
from holdfast.cluster.commands import encode_op
from holdfast.cluster.erasure import search
from holdfast.cluster.state.erase import progress_of_erasure
from holdfast.cluster.state.limits import StateLimits
from holdfast.common.withdrawals import BLOCK_OFFSETS, MAX_BLOCKS, to_blocks
from holdfast.storage import erasures, journal
from holdfast.storage.port import Table
from holdfast.v1 import log_pb2
from tests.support.erase_kit import erase, finish, plan
from tests.support.replica_kit import delete, trim
from tests.support.routing_kit import Routed, record, set_route
from tests.support.withdrawal_kit import erasure_of, select, stored, withdraw


def held(bus, names):
    return [sorted(each.value for each in stored(bus.w, name)) for name in names]


def chain(**options):
    """Route a to b with another key, and b to c. The search meets the copies before their originals."""
    bus = Routed("c", "b", "a", **options)
    bus.do(set_route("ab", "a", to="b", new_key="'other'"))
    bus.do(set_route("bc", "b", to="c"))
    bus.publish("a", record(b"bad", b"ada"), record(b"good", b"bob"))
    return bus


def test_listed_records_go_with_their_copies_from_before_and_after_the_cut(monkeypatch):
    monkeypatch.setattr(search, "SLICE_RECORDS", 30)
    bus = chain()
    bus.drain()
    bus.publish("a", record(b"bad too", b"ada"), partition=1)
    listed = select(bus.w, "a")
    bus.publish("a", record(b"bad, but not counted", b"ada"), partition=1)
    bus.drain()
    bus.do(withdraw(listed))
    first = plan(bus)
    bus.do(first)
    assert bus.refused(first)[0] == "FENCED"
    finish(bus)
    assert held(bus, "abc") == [[b"bad, but not counted", b"good"]] * 3
    counts = progress_of_erasure(bus.w, 1).withdrawal
    assert (counts.records, counts.late_copies) == ([2, 2, 2], 2)


def test_offsets_on_both_sides_of_a_block_and_of_a_batch():
    bus = Routed("a")
    bad = {0, 7, 8, 3_999, 4_000, BLOCK_OFFSETS - 1, BLOCK_OFFSETS, 4_199}
    for part in (range(4_000), range(4_000, 4_200)):
        bus.publish("a", *(record(b"bad" if n in bad else b"") for n in part))
    bus.do(withdraw(select(bus.w, "a")))
    finish(bus)
    assert {each.offset for each in stored(bus.w, "a")} == set(range(4_200)) - bad


def test_a_late_copy_stays_if_something_else_has_removed_its_original():
    bus = chain()
    listed = select(bus.w, "a")
    bus.publish("a", record(b"late", b"eve"))
    bus.drain()
    for name, key in (("a", b"bob"), ("a", b"eve"), ("b", b"other")):
        bus.do(erase(name, key=key, erase_id=key))
        finish(bus)
    bus.do(withdraw(listed))
    finish(bus)
    assert {b"good", b"late"} <= set(held(bus, "c")[0])


def test_a_late_copy_goes_even_if_something_else_has_removed_its_listed_original():
    bus = chain()
    listed = select(bus.w, "a")
    bus.drain()
    bus.do(erase("a"))
    finish(bus)
    bus.do(withdraw(listed))
    finish(bus)
    assert held(bus, "abc") == [[b"good"]] * 3


@pytest.mark.parametrize("differs", [{"value": b"corrected"}, {"timestamp_us": 8}])
@pytest.mark.parametrize(("topic", "header"), [("b", "ab/a/0/0"), ("c", "bc/b/0/0")])
def test_a_late_record_that_has_only_the_headers_of_a_copy_stays(topic, header, differs):
    bus = chain()
    listed = select(bus.w, "a")
    bus.drain()
    lookalike = replace(record(b"bad", **{"holdfast-route": header}), **differs)
    bus.publish(topic, lookalike, partition=1)
    bus.do(withdraw(listed))
    finish(bus)
    assert held(bus, [topic]) == [[lookalike.value, b"good"]]


def test_a_step_with_malformed_fingerprints_is_refused():
    bus = chain()
    bus.do(withdraw(select(bus.w, "a")))
    for offsets, values in (([0], []), ([-1], [1])):
        step = log_pb2.EraseStepOp(number=1, fingerprints=[{"offsets": offsets, "values": values}])
        assert bus.refused(encode_op(log_pb2.Op(erase_step=step)))[1] == {"field": "fingerprints"}


def test_a_step_of_a_route_that_was_planned_before_the_end_is_refused():
    bus = chain()
    steps = bus.plan()
    bus.do(withdraw(select(bus.w, "a")))
    finish(bus)
    bus.commit(steps)
    bus.drain()
    assert held(bus, "abc") == [[b"good"]] * 3


def test_a_planned_copy_is_refused_even_if_retention_has_removed_its_listed_original():
    bus = Routed("a", "b")
    bus.do(set_route("ab", "a", to="b"))
    bus.publish("a", record(b"bad"))
    listed, steps = select(bus.w, "a"), bus.plan()
    assert steps
    bus.do(withdraw(listed))
    bus.do(trim(listed.topics[0].id, 0, 1))
    finish(bus)
    assert progress_of_erasure(bus.w, 1).records == 0
    bus.commit(steps)
    bus.drain()
    assert held(bus, "ab") == [[], []]


def test_the_copies_of_a_new_topic_with_the_name_of_a_covered_one_stay():
    bus = Routed("a", "b")
    bus.do(set_route("r", "a*", to="b"))
    bus.publish("a", record(b"bad"))
    bus.do(withdraw(select(bus.w, "a")))
    bus.do(delete("a"))
    bus.topic("a", 2)
    bus.publish("a", record(b"good"))
    bus.drain()
    finish(bus)
    assert held(bus, "ab") == [[b"good"]] * 2


def test_the_same_request_again_changes_nothing_and_another_list_needs_another_id():
    bus = chain()
    listed, other = select(bus.w, "a"), select(bus.w, "a", b"good")
    for _ in range(2):
        bus.do(withdraw(listed))
        bus.do(withdraw(listed))
        assert bus.refused(withdraw(other))[1] == {"field": "erase_id"}
        finish(bus)
    assert erasures.summary(bus.w).last_number == 1


def test_the_list_evicts_no_erasure_is_dropped_and_demands_no_vacuum():
    bus = Routed("a", limits=StateLimits(max_erasure_bytes=200))
    bus.publish("a", *(record(b"bad") for _ in range(3_000)))
    bus.do(withdraw(select(bus.w, "a")))
    assert list(bus.w.scan_keys(Table.ERASURES, b"w", b"x"))
    finish(bus)
    assert not list(bus.w.scan_keys(Table.ERASURES, b"v", b"x"))
    assert not erasures.needs_vacuum(bus.w)
    bus.do(erase("a"))
    finish(bus)
    assert erasures.needs_vacuum(bus.w)
    assert [number for number, _ in erasures.scan_definitions(bus.w)] == [1, 2]


@pytest.mark.parametrize(
    ("change", "field"),
    [
        (lambda it: it.ClearField("cut"), "cut"),
        (lambda it: setattr(it.cut, "index", 1_000), "cut"),
        (lambda it: it.ClearField("window_to"), "window_to"),
        (lambda it: setattr(it, "window_from", "\x1b[2J"), "window_from"),
        (lambda it: it.topics[0].ClearField("blocks"), "topics"),
        (lambda it: it.topics.add(name="a", id=it.topics[0].id), "topics"),
        (lambda it: setattr(it.topics[0], "name", "b"), "topics"),
        (lambda it: it.topics[0].blocks.append(it.topics[0].blocks[0]), "blocks"),
        (lambda it: setattr(it.topics[0].blocks[0], "first_offset", 1), "blocks"),
        (lambda it: setattr(it.topics[0].blocks[0], "first_offset", -BLOCK_OFFSETS), "blocks"),
        (lambda it: setattr(it.topics[0].blocks[0], "bits", b"\x01\x00"), "blocks"),
        (lambda it: setattr(it.topics[0].blocks[0], "bits", b"\x05"), "blocks"),
    ],
)
def test_a_malformed_list_is_refused(change, field):
    bus = chain()
    change(listed := select(bus.w, "a"))
    assert bus.refused(withdraw(listed))[1]["field"] == field


def test_keys_beside_offsets_an_oversized_list_and_a_recreated_topic_are_refused():
    bus = Routed("a")
    bus.publish("a", record(b"bad"))
    listed, large = select(bus.w, "a"), select(bus.w, "a")
    assert bus.refused(withdraw(listed, key_hashes=[bytes(32)]))[1] == {"field": "withdrawal"}
    large.topics[0].blocks.extend(to_blocks(1, [0]) * MAX_BLOCKS)
    assert bus.refused(withdraw(large))[0] == "LIMIT_EXCEEDED"
    bus.do(delete("a"))
    bus.topic("a", 2)
    bus.publish("a", record(b"good"))
    assert bus.refused(withdraw(listed))[0] == "UNKNOWN_TOPIC"


def test_a_cluster_below_the_level_removes_nothing():
    bus = Routed("a", level=8)
    bus.publish("a", record(b"bad"))
    assert bus.refused(withdraw(select(bus.w, "a")))[0] == "INVALID_ARGUMENT"
    assert not erasures.running(bus.w)


def test_a_restore_finishes_a_running_withdrawal_and_repeats_no_later_one():
    bus = chain()
    bus.drain()
    later = erasure_of(select(bus.w, "a", b"good"), b"later")
    bus.do(withdraw(select(bus.w, "a")))
    bus.do(plan(bus))
    journal.set_term_and_vote(bus.w, 1, None)
    assert erase_again(bus.store, [(2, later.SerializeToString())], "n1", bus.time_us, Mock()) == 0
    assert held(bus, "abc") == [[b"good"]] * 3
