"""The state machine's rules for routes: definitions, circles, and steps that count once."""

from __future__ import annotations

import pytest

from holdfast.cluster.commands import encode_op
from holdfast.cluster.routing.router import Router
from holdfast.cluster.state.limits import StateLimits
from holdfast.cluster.state.route_view import progress_of
from holdfast.storage import topics
from holdfast.storage.port import Table
from holdfast.v1 import log_pb2
from tests.support.group_kit import definition, put
from tests.support.replica_kit import delete
from tests.support.routing_kit import Routed, delete_route, record, set_route


def test_the_same_definition_changes_nothing_and_a_change_keeps_the_position():
    bus = Routed("a", "b", "out")
    bus.publish("a", record(b"before"))
    bus.do(set_route("r", "a", to="out", earliest=False))
    before = bus.dump()
    bus.do(set_route("r", "a", to="out"))
    assert bus.dump() == before
    bus.publish("a", record(b"after"))
    bus.publish("b", record(b"before b was a source"))
    bus.do(set_route("r", "a", "b", to="out"))
    bus.drain()
    assert (bus.values("out"), bus.route("r").version) == ([b"after"], 2)


@pytest.mark.parametrize(
    ("op", "reason", "field"),
    [
        (set_route("r", "a", to="nowhere"), "UNKNOWN_TOPIC", "to"),
        (set_route("r", "nowhere", to="b"), "UNKNOWN_TOPIC", "topics"),
        (set_route("r", "a", to="b", dead_letter_topic="nowhere"), "UNKNOWN_TOPIC", "dead_letter"),
        (set_route("r", "a", to="b", dead_letter_topic="b"), "INVALID_ARGUMENT", "dead_letter"),
        (set_route("r", "a", to="holdfast.audit"), "INVALID_ARGUMENT", "to"),
        (set_route("r", "a", to="b*"), "INVALID_ARGUMENT", "to"),
        (set_route("r", to="b"), "INVALID_ARGUMENT", "topics"),
        (set_route("a/b", "a", to="b"), "INVALID_ARGUMENT", "name"),
    ],
)
def test_a_bad_definition_is_refused_with_its_field(op, reason, field):
    found, facts = Routed("a", "b").refused(op)
    assert (found, facts["field"]) == (reason, field)


@pytest.mark.parametrize(
    ("earlier", "last", "field"),
    [
        ([], set_route("r", "a", to="a"), "to"),
        ([], set_route("r", "a*", to="a.big"), "to"),
        ([], set_route("r", "a*", to="b", dead_letter_topic="a.big"), "dead_letter"),
        ([set_route("1", "a", to="b"), set_route("2", "b*", to="c")], set_route("r", "c", to="a"), "to"),
        ([set_route("1", "a", to="b", dead_letter_topic="c")], set_route("r", "c", to="a"), "to"),
        ([put("g", definition("a", dead_letter_topic="b"))], set_route("r", "b", to="a"), "to"),
        (
            [set_route("1", "b", to="a")],
            put("g", definition("a", dead_letter_topic="b")),
            "dead_letter_topic",
        ),
    ],
)
def test_a_circle_is_refused_when_it_is_defined(earlier, last, field):
    """A rule chain of ThingsBoard forwarded to itself until the processor was full (thingsboard#15102)."""
    bus = Routed("a", "a.big", "b", "c")
    for op in earlier:
        bus.do(op)
    assert bus.refused(last) == ("INVALID_ARGUMENT", {"field": field})


def test_the_refusal_of_a_circle_shows_the_way():
    bus = Routed("a", "b")
    bus.do(set_route("there", "a", to="b"))
    (result,) = bus.run(set_route("back", "b", to="a")).results
    assert "'a' -> route there -> 'b' -> route back -> 'a'" in result.error.message


def test_diamonds_reversed_routes_and_circles_of_groups_alone_are_allowed():
    bus = Routed("a", "b", "c", "d", "e")
    for name, source, target in ("1ab", "2ac", "3bd", "4cd"):
        bus.do(set_route(name, source, to=target))
    bus.do(set_route("1", "b", to="a", checked="b"))
    bus.do(put("g", definition("d", dead_letter_topic="e")))
    bus.do(put("h", definition("e", dead_letter_topic="d")))


def test_a_target_cannot_be_deleted_and_a_source_is_read_again_when_it_comes_back():
    bus = Routed("a", "out", "failed")
    bus.do(set_route("r", "a", to="out", dead_letter_topic="failed"))
    for name in ("out", "failed"):
        assert bus.refused(delete(name)) == ("FAILED_PRECONDITION", {"topic": name, "route": "r"})
    bus.publish("a", record(b"1"))
    bus.drain()
    bus.do(delete("a"))
    bus.topic("a")
    bus.publish("a", record(b"2"))
    bus.drain()
    assert bus.values("out") == [b"1", b"2"]
    bus.do(delete_route("r", "out"))
    bus.do(delete("out"))
    assert not bus.w.count(Table.ROUTES)


def test_a_step_counts_once_even_if_two_leaders_propose_it():
    bus = Routed("a", "out")
    bus.do(set_route("r", "a", to="out"))
    bus.publish("a", record(b"1"))
    (deposed,) = bus.plan(Router())
    bus.publish("a", record(b"2"))
    (step,) = bus.plan()
    bus.do(step.framed)
    assert bus.refused(step.framed)[0] == bus.refused(deposed.framed)[0] == "STALE_GROUP"
    assert (bus.values("out"), bus.route("r").counts.routed) == ([b"1", b"2"], 2)


def test_a_late_step_is_refused_after_a_change_a_deletion_and_a_new_route_of_the_same_name():
    bus = Routed("a", "out")
    bus.do(set_route("r", "a", to="out"))
    bus.publish("a", record(b"1"))
    (step,) = bus.plan()
    for op in (
        set_route("r", "a", to="out", where="false"),
        delete_route("r", "out"),
        set_route("r", "a", to="out"),
    ):
        bus.do(op)
        assert bus.refused(step.framed)[0] == "STALE_GROUP"


def test_a_route_is_replaced_only_by_a_caller_whose_rights_to_its_target_were_checked():
    bus = Routed("a", "theirs", "mine")
    bus.do(set_route("r", "a", to="theirs"))
    assert bus.refused(set_route("r", "a", to="mine"))[0] == "UNAVAILABLE"
    assert bus.refused(delete_route("r", "mine"))[0] == "UNAVAILABLE"


def test_routes_and_their_sources_are_bounded():
    bus = Routed("a1", "a2", "a3", "out", limits=StateLimits(max_routes=2, max_route_sources=4))
    bus.do(set_route("1", "a*", to="out"))
    assert bus.refused(set_route("2", "a*", to="out")) == ("LIMIT_EXCEEDED", {"limit": "4"})
    bus.do(set_route("2", "a1", to="out"))
    assert bus.refused(set_route("3", "b*", to="out")) == ("LIMIT_EXCEEDED", {"limit": "2"})
    bus.do(set_route("2", "a1", to="out", where="true"))


@pytest.mark.parametrize(("level", "stored"), [(4, []), (5, ["ab"])])
def test_exclusions_are_stored_from_level_5_on(level, stored):
    bus = Routed("a", "out", level=level)
    bus.do(set_route("r", "a", to="out", exclude=["ab"]))
    assert list(bus.route("r").definition.exclude) == stored


def test_level_3_knows_no_routes():
    assert Routed("a", "b", level=3).refused(set_route("r", "a", to="b"))[0] == "INVALID_ARGUMENT"


@pytest.mark.parametrize(("level", "missed"), [(4, 0), (5, 2)])
def test_a_route_misses_the_unread_records_of_a_deleted_source(level, missed):
    bus = Routed("a", "b", "out", level=level)
    bus.do(set_route("r", "a", to="out"))
    bus.publish("a", record(b"1"))
    bus.drain()
    for topic in ("a", "b"):
        bus.publish(topic, record(b"2"), record(b"3"), partition=1)
        bus.do(delete(topic))
    assert bus.route("r").counts.missed == missed


def test_a_seek_happens_once_voids_planned_steps_and_counts_what_it_jumps_over():
    def seek(offset, request_id):
        op = log_pb2.SeekRouteOp(
            name="r", generation=progress_of(bus.w, "r").generation, request_id=request_id
        )
        op.starts.add(topic_id=topics.find(bus.w, "a").id, offset=offset)
        return encode_op(log_pb2.Op(seek_route=op))

    bus = Routed("a", "out")
    bus.do(set_route("r", "a", to="out"))
    bus.publish("a", record(b"0"), record(b"1"), record(b"2"))
    planned, outdated = bus.plan(), seek(0, 9)
    bus.do(seek(2, 1))
    bus.commit(planned)
    bus.drain()
    for _ in range(2):
        bus.do(seek(1, 2))
        bus.drain()
    assert (bus.values("out"), bus.route("r").counts.missed) == ([b"2", b"1", b"2"], 2)
    assert bus.refused(outdated)[0] == "UNAVAILABLE"
