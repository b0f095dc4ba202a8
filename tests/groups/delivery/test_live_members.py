"""Joins, leaves, static members, returns and hand-overs, over the real state machine."""

from __future__ import annotations

from collections import Counter

import pytest

from holdfast.cluster.commands import encode_op
from holdfast.cluster.delivery.events import GroupDiverged, GroupRebalanced
from holdfast.cluster.delivery.group.live_group import LiveGroup
from holdfast.cluster.delivery.group.store import loading
from holdfast.cluster.delivery.log.group_rows import GroupRows, read_group, read_topics
from holdfast.cluster.delivery.membership.hello import check_start
from holdfast.cluster.group_definition import Definition
from holdfast.cluster.results import AnyRows
from holdfast.cluster.state.limits import StateLimits
from holdfast.common.feature_levels import FILTERS
from holdfast.errors import NoLeaderError
from holdfast.storage.port import Reader, Table
from holdfast.storage.topics import TopicRow
from holdfast.v1 import bus_pb2, log_pb2
from tests.support.live_kit import GROUP, Client, World, definition

KEY, NONE, PARTITION = bus_pb2.ORDERING_KEY, bus_pb2.ORDERING_NONE, bus_pb2.ORDERING_PARTITION


def test_the_first_member_makes_the_group() -> None:
    world = World()
    a = Client(world, "a", definition=definition(), consumer_name="worker")
    world.run()
    assert [op.WhichOneof("op") for op in world.proposed] == ["put_group", "reshape"]
    assert a.welcome is not None
    assert (a.welcome.protocol, a.welcome.member_id, a.welcome.heartbeat_ms) == (2, "a", 10_000)
    assert list(a.welcome.definition.topics) == ["t"]
    (assignment,) = a.assignments
    assert sorted((p.topic, p.partition) for p in assignment.partitions) == [("t", 0), ("t", 1), ("t", 2)]
    assert all(p.fence == assignment.generation == world.index for p in assignment.partitions)
    assert world.owners() == {0: "a", 1: "a", 2: "a"}
    assert world.members() == ["a"]


def test_a_hundred_members_that_start_together_cost_a_handful_of_entries() -> None:
    world = World({"t": 100})
    for n in range(100):
        Client(world, f"m{n:02}", definition=definition())
    world.run()
    assert len(world.members()) == 100
    assert set(Counter(world.owners().values()).values()) == {1}
    assert len(world.proposed) <= 4


def test_a_member_without_a_definition_creates_or_joins_the_group() -> None:
    world = World()
    a = Client(world, "a", topics=["t"])
    world.run()
    assert a.welcome is not None
    assert list(a.welcome.definition.topics) == ["t"]
    b = Client(world, "b")
    world.run()
    assert b.welcome is not None


def test_joining_an_undefined_group_is_refused() -> None:
    world = World()
    a = Client(world, "a")
    world.run()
    assert a.error is not None
    assert a.error.reason == "UNKNOWN_GROUP"
    assert GROUP not in world.leader.groups


def test_a_definition_that_conflicts() -> None:
    world = World()
    Client(world, "a", definition=definition())
    b = Client(world, "b", definition=definition(ordering=KEY))
    world.run()
    assert b.error is not None
    assert b.error.reason == "GROUP_CONFLICT"
    assert b.error.metadata["field"] == "ordering"
    c = Client(world, "c", definition=definition(ack_timeout_ms=30_000))  # as it is
    world.run()
    assert c.welcome is not None


def test_a_returning_member_accepts_the_groups_new_definition() -> None:
    world = World()
    a = Client(world, "a", definition=definition(ack_timeout_ms=30_000))
    world.run()
    world.define(ack_timeout_ms=60_000)
    world.lead()
    a.start["welcomed"] = True
    a.connect()
    b = Client(world, "b", definition=definition(ack_timeout_ms=30_000))  # a program that is started now
    c = Client(world, "c", definition=definition(ordering=KEY), welcomed=True)  # in another group of the name
    world.run()
    assert a.welcome is not None
    assert a.welcome.definition.ack_timeout_ms == 60_000
    for other, field in ((b, "ack_timeout_ms"), (c, "ordering")):
        assert other.error is not None
        assert other.error.metadata["field"] == field


def test_an_empty_implicit_group_accepts_any_definition() -> None:
    world = World()
    a = Client(world, "a", topics=["t"])
    world.run()
    a.disconnect(orderly=True)
    world.run()
    assert world.members() == []
    assert GROUP not in world.leader.groups
    b = Client(world, "b", definition=definition(ordering=KEY))
    world.run()
    assert b.welcome is not None
    assert b.welcome.definition.ordering == KEY


@pytest.mark.parametrize("ordering", [KEY, NONE])
def test_the_new_ordering_of_an_empty_group_applies_to_its_partitions(ordering: int) -> None:
    world = World({"t": 1})
    a = Client(world, "a", topics=["t"])
    world.publish("t", 0, b"x")
    world.run()
    a.ack(("t", 0, 0))
    world.settle_down()
    a.disconnect(orderly=True)
    world.run()
    b, c = (Client(world, name, definition=definition(ordering=ordering), credits=1) for name in "bc")
    world.run()
    world.publish("t", 0, b"k", b"k", b"l")
    world.settle_down()
    assert (b.seen, c.seen) == ([("t", 0, 1)], [("t", 0, 3 if ordering == KEY else 2)])


def test_a_missing_topic_refuses_the_join_until_it_is_created() -> None:
    world = World()
    a = Client(world, "a", definition=definition(["t", "missing"]))
    world.run()
    assert a.error is not None
    assert a.error.reason == "UNKNOWN_TOPIC"
    world.advance(5)
    assert GROUP not in world.leader.groups
    world.create("missing")
    a.connect()
    world.run()
    assert a.welcome is not None


def test_a_mistyped_topic_creates_no_group() -> None:
    """Otherwise the group would read a missing topic, and refuse members with the right topic."""
    world = World()
    wrong = [Client(world, name, definition=definition(["tt"])) for name in "ab"]
    right = Client(world, "c", definition=definition(["t"]))
    world.run()
    assert [client.error and client.error.reason for client in wrong] == ["UNKNOWN_TOPIC"] * 2
    assert right.welcome is not None
    assert set(world.owners().values()) == {"c"}


def test_a_refusal_by_the_state_machine_reaches_the_member() -> None:
    world = World(limits=StateLimits(max_members_per_group=2))
    clients = [Client(world, name, definition=definition()) for name in "ab"]
    world.run()
    c = Client(world, "c")
    world.run()
    assert c.error is not None
    assert c.error.reason == "LIMIT_EXCEEDED"
    world.advance(5)
    assert world.members() == ["a", "b"]
    clients[0].disconnect(orderly=True)
    world.run()
    c.connect()
    world.advance(1)
    assert c.welcome is not None


def test_a_leave_moves_only_the_partitions_of_the_leaving_member() -> None:
    world = World({"t": 6})
    clients = {name: Client(world, name, definition=definition()) for name in "abc"}
    world.run()
    before = world.owners()
    clients["b"].disconnect(orderly=True)
    world.run()
    after = world.owners()
    assert set(after.values()) == {"a", "c"}
    assert all(after[n] == name for n, name in before.items() if name != "b")
    assert world.members() == ["a", "c"]
    (event,) = [e for e in world.events if isinstance(e, GroupRebalanced)][-1:]
    assert (event.members, event.partitions) == (2, 6)


def test_a_broken_connection_moves_nothing_when_the_member_comes_back() -> None:
    world = World()
    a, b = (Client(world, name, definition=definition()) for name in "ab")
    world.run()
    before, entries = world.owners(), len(world.proposed)
    a.disconnect()
    world.advance(1.4)
    a.connect()
    world.advance(10)
    assert world.owners() == before
    assert len(world.proposed) == entries
    assert a.welcome is not None
    assert len(a.assignments[-1].partitions) == sum(1 for name in before.values() if name == "a")
    assert len(b.assignments) == 1


def test_a_member_that_does_not_come_back_loses_its_partitions() -> None:
    world = World()
    a, _ = (Client(world, name, definition=definition()) for name in "ab")
    world.run()
    a.disconnect()
    world.advance(1.4)
    assert "a" in world.owners().values()
    world.advance(0.2)
    assert set(world.owners().values()) == {"b"}
    assert world.members() == ["b"]


def test_a_static_member_keeps_its_partitions_for_its_grace() -> None:
    world = World()
    a, b = (Client(world, name, definition=definition(), static_grace_ms=60_000) for name in "ab")
    world.run()
    before, entries = world.owners(), len(world.proposed)
    a.disconnect()
    world.advance(59)
    b.beat()
    assert world.owners() == before
    a.connect()
    world.advance(5)
    assert world.owners() == before
    assert len(world.proposed) == entries
    a.disconnect()
    world.advance(61)
    assert set(world.owners().values()) == {"b"}


def test_the_newest_stream_of_a_member_wins() -> None:
    world = World()
    a = Client(world, "a", definition=definition(), static_grace_ms=60_000)
    world.run()
    old, entries = a.session, len(world.proposed)
    a.connect()
    assert old is not None
    assert old.ended is not None
    assert old.ended.reason == "FENCED"
    assert "give each process its own member_id" in str(old.ended), "most often there are two"
    world.run()
    world.leader.leave(old)
    world.advance(10)
    assert a.welcome is not None
    assert len(a.slots) == 3
    assert len(world.proposed) == entries
    assert world.members() == ["a"]


def test_a_change_of_leader_moves_nothing() -> None:
    world = World({"t": 5})
    clients = [Client(world, name, definition=definition()) for name in "abc"]
    world.run()
    before, entries = world.owners(), len(world.proposed)
    world.lead()
    for client in clients:
        world.advance(0.4)
        client.connect()
    world.advance(10)
    assert world.owners() == before
    assert len(world.proposed) == entries
    assert all(client.welcome is not None for client in clients)


def test_a_damaged_row_ends_the_streams_of_its_group_and_is_reported() -> None:
    """The leader decides nothing without the row, and reports the damage so that another node may lead."""
    world = World({"t": 2})
    a = Client(world, "a", definition=definition())
    world.settle_down()
    world.lead()
    ((key, value),) = world.read(lambda r: list(r.scan(Table.MEMBERS)))
    world.store.commit()
    assert world.store.flip_bit(Table.MEMBERS, key, 1)
    world.advance(2.0)  # it looks for members that an earlier leader left
    assert [(each.table, each.key) for each in world.damage] == [(Table.MEMBERS, key)]
    a.connect()
    world.settle_down()
    assert a.error.retriable
    assert "is damaged on this broker" in a.error.message
    assert len(world.damage) > 1
    world.store.writer().put(Table.MEMBERS, key, value)  # mended
    world.show()
    a.connect()
    world.settle_down()
    assert a.error is None
    assert len(a.slots) == 2


def test_a_new_leader_removes_a_member_that_does_not_reconnect() -> None:
    world = World({"t": 4})
    clients = [Client(world, name, definition=definition()) for name in "ab"]
    world.run()
    world.lead()
    clients[0].connect()
    world.advance(1.4)
    assert world.members() == ["a", "b"]
    world.advance(0.2)
    assert world.members() == ["a"]
    assert set(world.owners().values()) == {"a"}


def test_a_new_leader_unloads_a_group_whose_members_do_not_reconnect() -> None:
    world = World()
    Client(world, "a", definition=definition())
    Client(world, "b", static_grace_ms=20_000)
    world.run()
    world.lead()
    assert world.leader.groups == {}
    world.advance(1.6)
    assert world.members() == ["b"]
    world.advance(20)
    assert world.members() == []
    assert world.leader.groups == {}


def test_an_idle_group_costs_nothing() -> None:
    """A group without members takes no memory, and heartbeats cause no proposals."""
    world = World()
    a = Client(world, "a", definition=definition())
    world.run()
    entries = len(world.proposed)
    for _ in range(20):
        world.advance(10)
        a.beat()
    assert len(world.proposed) == entries
    a.disconnect(orderly=True)
    world.run()
    assert world.leader.groups == {}
    assert not world.leader.reads([(1, 0)])


def test_a_member_with_a_revoke_hook_confirms_the_hand_over_itself() -> None:
    world = World({"t": 2})
    a = Client(world, "a", definition=definition(), lets_go=True)
    world.run()
    assert a.slots
    b = Client(world, "b")
    world.run()
    (moves,) = a.revoked()
    assert world.owners() == {0: "a", 1: "a"}, "though nothing of it is out"
    world.publish("t", moves[1], b"")
    world.run()
    assert a.seen == [], "it is sent nothing more of it"
    a.let_go(moves)
    world.settle_down()
    assert world.owners()[moves[1]] == "b"
    assert b.seen == [(*moves, 0)]
    a.let_go(moves)  # once more, by mistake: it is b's
    assert world.owners()[moves[1]] == "b"


def test_a_seek_does_not_end_the_wait_for_a_member_that_cleans_up() -> None:
    world = World({"t": 2})
    a = Client(world, "a", definition=definition(), lets_go=True)
    world.run()
    b = Client(world, "b")
    world.run()
    (moves,) = a.revoked()
    world.publish(*moves, b"")
    world.seek(*moves, 0)
    world.settle_down()
    assert world.owners()[moves[1]] == "a"
    assert a.seen == b.seen == []
    assert a.revoked() == [moves, moves], "the seek has voided the first request"
    a.let_go(moves)
    world.settle_down()
    assert b.seen == [(*moves, 0)]


@pytest.mark.parametrize("fate", ["applied", "lost", "dropped", NoLeaderError("gone")])
def test_a_partition_is_not_assigned_to_a_member_while_it_moves_to_another(fate: str | NoLeaderError) -> None:
    """Otherwise the member would begin the partition, and never be asked to hand it over."""
    world = World({"t": 2})
    world.publish("t", 0, b"")
    world.publish("t", 1, b"")
    a = Client(world, "a", definition=definition(), lets_go=True)
    world.step()
    b = Client(world, "b")
    assert world.step().reshape.join[0].id == "a"
    a.pump()
    assert a.seen == []
    assert a.welcome is not None
    assert a.assignments == []
    assert [each.member for each in world.step(fate).reshape.owners] == ["b"]
    world.settle_down()
    for place in a.seen:
        a.ack(place)
    for moves in a.revoked():
        a.let_go(moves)
    world.settle_down()
    assert len(a.slots) == len(b.slots) == 1
    assert len(set(a.seen + b.seen)) == 2
    if fate in ("applied", "lost"):
        assert [len(each.partitions) for each in a.assignments] == [1]


def test_a_revocation_waits_no_longer_than_the_announced_deadline() -> None:
    world = World({"t": 2})
    a = Client(world, "a", definition=definition(), lets_go=True)
    world.run()
    Client(world, "b")
    world.run()
    assert a.got("revoking")[0].within_ms == 30_000
    for _ in range(29):
        world.now += 1
        a.beat()
        world.run()
    assert world.owners() == {0: "a", 1: "a"}
    world.now += 1.1
    world.settle_down()
    assert sorted(world.owners().values()) == ["a", "b"]


def test_a_revocation_waits_for_leased_records_even_after_the_member_confirms_it() -> None:
    world = World({"t": 2})
    a = Client(world, "a", definition=definition(), lets_go=True)
    world.run()
    for n in (0, 1):
        world.publish("t", n, b"")
    world.run()
    Client(world, "b")
    world.run()
    (moves,) = a.revoked()
    a.let_go(moves)
    world.settle_down()
    assert world.owners() == {0: "a", 1: "a"}
    a.ack((*moves, 0))
    world.settle_down()
    assert world.owners()[moves[1]] == "b"


@pytest.mark.parametrize("how", ["cut", "goodbye"])
def test_a_revocation_does_not_wait_for_a_member_that_has_gone(how: str) -> None:
    world = World({"t": 2})
    a = Client(world, "a", definition=definition(), lets_go=True)
    world.run()
    b = Client(world, "b")
    world.run()
    assert a.revoked()
    a.disconnect(orderly=how == "goodbye")
    world.now += 2
    world.settle_down()
    assert world.owners() == {0: "b", 1: "b"}
    assert b.assignments


def test_a_partition_drains_before_it_is_handed_over() -> None:
    world = World({"t": 2})
    a = Client(world, "a", definition=definition())
    world.run()
    for n in (0, 1):
        world.publish("t", n, b"", b"")
    world.run()
    assert len(a.handed) == 4
    b = Client(world, "b")
    world.run()
    (moves,) = a.revoked()
    assert world.owners() == {0: "a", 1: "a"}
    assert b.assignments[-1].partitions == []
    assert a.got("revoking")[0].within_ms == 30_000
    kept, given = sorted({0, 1} - {moves[1]}), moves[1]
    world.publish("t", given, b"")
    world.publish("t", kept[0], b"")
    world.run()
    assert ("t", given, 2) not in a.handed
    assert ("t", kept[0], 2) in a.handed
    a.ack(("t", given, 0))
    world.settle_down()
    assert world.owners() == {0: "a", 1: "a"}
    a.ack(("t", given, 1))
    world.settle_down()
    assert world.owners() == {kept[0]: "a", given: "b"}
    assert b.seen == [("t", given, 2)]  # nothing is delivered twice
    assert world.settled("t", given) == {0, 1}
    assert set(a.slots.values()) == {("t", kept[0])}


def test_a_hand_over_does_not_wait_for_ever() -> None:
    world = World({"t": 2})
    a = Client(world, "a", definition=definition(ack_timeout_ms=10_000))
    world.run()
    for n in (0, 1):
        world.publish("t", n, b"", b"")
    world.run()
    b = Client(world, "b")
    world.run()
    ((_, given),) = a.revoked()
    slot = a.slot("t", given)
    for _ in range(29):
        world.advance(1)
        a.beat()
        b.beat()
    assert world.owners()[given] == "a", "its handlers may take longer than it may be silent"
    for _ in range(2):
        world.advance(1)
        a.beat()
        b.beat()
    assert world.owners()[given] == "b"
    assert b.seen == [("t", given, 0), ("t", given, 1)]
    assert set(b.attempts.values()) == {0}
    a.settle(acks=[bus_pb2.OffsetRuns(slot=slot, lease=1, base=0, runs=[0, 1])])
    world.settle_down()
    assert list(a.settled().values())[-1] == [(0, 0, "FENCED")]


def test_a_hand_over_does_not_wait_for_a_member_that_is_silent() -> None:
    world = World({"t": 2})
    a = Client(world, "a", definition=definition(ack_timeout_ms=10_000), lets_go=True)
    world.run()
    b = Client(world, "b")
    world.run()
    ((_, given),) = a.revoked()
    for _ in range(10):
        assert world.owners()[given] == "a"
        world.advance(1)
        b.beat()
    assert world.owners()[given] == "b"


def test_a_member_keeps_its_partition_when_the_revocation_is_withdrawn() -> None:
    world = World({"t": 2})
    a = Client(world, "a", definition=definition())
    world.run()
    for n in (0, 1):
        world.publish("t", n, b"")
    world.run()
    b = Client(world, "b")
    world.run()
    ((_, given),) = a.revoked()
    b.disconnect(orderly=True)
    world.run()
    assert world.owners() == {0: "a", 1: "a"}
    world.publish("t", given, b"")
    world.run()
    assert ("t", given, 1) in a.handed
    assert ("t", given) in [(p.topic, p.partition) for p in a.assignments[-1].partitions]


def test_with_key_ordering_a_join_or_leave_moves_no_partition() -> None:
    world = World()
    a = Client(world, "a", definition=definition(ordering=KEY))
    world.run()
    b = Client(world, "b")
    world.run()
    assert len(a.slots) == len(b.slots) == 3
    assert len(a.assignments) == 1
    assert world.owners() == {}
    b.disconnect(orderly=True)
    world.run()
    assert len(a.assignments) == 1


def test_a_topic_that_comes_later_is_read_from_its_first_record() -> None:
    world = World({"a1": 1})
    world.publish("a1", 0, b"")
    asked = bus_pb2.GroupDefinition(patterns=["a*"], start=bus_pb2.Position(latest=True))
    client = Client(world, "c", definition=asked)
    world.run()
    assert client.seen == []
    world.create("a2", 2)
    world.publish("a2", 1, b"")
    world.publish("a1", 0, b"")
    world.run()
    assert sorted(client.seen) == [("a1", 0, 1), ("a2", 1, 0)]
    assert sorted(client.slots.values()) == [("a1", 0), ("a2", 0), ("a2", 1)]


@pytest.mark.parametrize(
    ("ordering", "semantics"),
    [
        (PARTITION, bus_pb2.SEMANTICS_AT_LEAST_ONCE),
        (KEY, bus_pb2.SEMANTICS_AT_LEAST_ONCE),
        (NONE, bus_pb2.SEMANTICS_AT_LEAST_ONCE),
        (PARTITION, bus_pb2.SEMANTICS_AT_MOST_ONCE),
        (NONE, bus_pb2.SEMANTICS_AT_MOST_ONCE),
    ],
)
def test_records_are_delivered_once_if_rows_are_visible_before_the_answer(
    ordering: int, semantics: int
) -> None:
    world = World({"a1": 1})
    asked = definition((), patterns=["a*"], ordering=ordering, semantics=semantics)
    client = Client(world, "c", definition=asked, credits=2)
    world.settle_down()
    world.create("a2")
    for _ in range(3):
        world.publish("a2", 0, b"")
    answer = world.apply_unanswered()
    world.create("a3")  # its entry has the rows read anew
    while client.pump() or world.queue:
        world.advance(0.01, running=False)
        while world.queue:
            world.step()
    answer()
    assert client.session is not None
    world.leader.credit(client.session, 10)
    world.run()
    world.publish("a2", 0, b"")
    world.settle_down()
    assert client.seen == [("a2", 0, offset) for offset in range(4)]
    assert client.error is None
    if semantics == bus_pb2.SEMANTICS_AT_LEAST_ONCE:
        assert world.group.workload.in_flight == 4
        client.ack(*client.seen)
        world.settle_down()
        assert list(client.settled().values()) == [[]]
    assert world.settled("a2") == set(range(4))


def test_assignments_are_sent_even_if_rows_are_visible_before_the_proposals_answer() -> None:
    world = World({"a1": 2})
    asked = bus_pb2.GroupDefinition(patterns=["a?"])
    a, b = (Client(world, name, definition=asked, connect=False) for name in "ab")
    a.connect()
    world.run()
    b.connect()
    while world.queue:
        world.step("shown")
    world.run()
    assert sorted([*a.slots.values(), *b.slots.values()]) == [("a1", 0), ("a1", 1)]
    world.create("a2", 2)
    while world.queue:
        world.step("shown")
    world.publish("a2", 0, b"")
    world.publish("a2", 1, b"")
    world.run()
    assert sorted(a.seen + b.seen) == [("a2", 0, 0), ("a2", 1, 0)]


@pytest.mark.parametrize("ordering", [PARTITION, KEY, NONE])
def test_a_group_continues_after_one_of_its_topics_is_deleted(ordering: int) -> None:
    world = World({"a1": 1, "a2": 1})
    wanted = definition(["a1", "a2"], ordering)
    named = Client(world, "n", definition=wanted)
    world.run()
    world.publish("a1", 0, b"")
    world.publish("a2", 0, b"")
    world.run()
    assert [list(told.missing_topics) for told in named.assignments][-1] == []
    number = named.ack(("a2", 0, 0))
    world.delete("a2")
    world.run()
    assert named.error is None
    assert list(named.slots.values()) == [("a1", 0)]
    assert list(named.assignments[-1].missing_topics) == ["a2"]
    assert [reason for _, _, reason in named.settled()[number]] == ["UNKNOWN_TOPIC"]
    named.ack(("a1", 0, 0))
    world.publish("a1", 0, b"")
    world.settle_down()
    assert named.seen[-1] == ("a1", 0, 1)
    assert world.floor("a1") == 1
    # Who comes now is told the same; a slip of the pen is still one.
    late = Client(world, "late", definition=wanted)
    world.run()
    assert list(late.assignments[-1].missing_topics) == ["a2"]
    # Another one of that name is another topic: from its first record.
    world.values = {place: value for place, value in world.values.items() if place[0] != "a2"}
    world.create("a2")
    world.publish("a2", 0, b"")
    world.advance(60)
    assert [list(client.assignments[-1].missing_topics) for client in (named, late)] == [[], []]
    assert ("a2", 0, 0) in late.seen + named.seen[2:]


def test_groups_check_a_new_topic_in_bounded_steps(monkeypatch: pytest.MonkeyPatch) -> None:
    """Few of the groups read the new topic, but each group has to check it."""
    world = World()
    names = [f"g{n:03}" for n in range(250)]
    for name in names:
        asked = bus_pb2.GroupDefinition(topics=["t"], patterns=["new*"] if name in ("g007", "g240") else [])
        start = bus_pb2.SubscribeStart(group=name, protocol=2, member_id="m", definition=asked)
        world.leader.join(check_start(start, max_credits=10), lambda: None)
    world.run()
    looked, read = list[Definition](), list[str]()

    def looking(reader: Reader, definition: Definition) -> dict[int, TopicRow]:
        looked.append(definition)
        return read_topics(reader, definition)

    def reading(reader: Reader, name: str) -> GroupRows | None:
        read.append(name)
        return read_group(reader, name)

    monkeypatch.setattr(loading, "read_topics", looking)
    monkeypatch.setattr(loading, "read_group", reading)
    world.create("new", 2)
    assert 100 <= len(looked) <= 110
    assert world.leader.tick() == world.now  # go on, once others had their turn
    world.advance(1)
    assert len(looked) >= 250
    assert set(read) == {"g007", "g240"}
    counts = {name: len(group.state.partitions.by_key) for name, group in world.leader.groups.items()}
    assert counts == {name: 3 + 2 * (name in read) for name in names}


def test_members_get_an_error_when_all_topics_of_their_group_are_deleted() -> None:
    world = World({"a1": 1, "a2": 1})
    named = Client(world, "n", definition=definition(["a1", "a2"]))
    world.run()
    world.delete("a2")
    world.delete("a1")
    world.run()
    assert named.error is not None
    assert named.error.reason == "UNKNOWN_TOPIC"
    world.advance(5)
    assert world.members() == []
    assert world.leader.groups == {}


@pytest.mark.parametrize("fate", ["applied", "dropped", NoLeaderError("no")])
def test_deleting_a_group_during_a_join_gives_a_retriable_error(fate: str | NoLeaderError) -> None:
    """The member is asked to retry, whatever the outcome of the operation that adds it."""
    world = World()
    a = Client(world, "a", definition=definition())
    world.step()
    delete = encode_op(log_pb2.Op(delete_group=log_pb2.DeleteGroupOp(group=GROUP)))
    if fate == "applied":
        world.do(delete)
    world.step(fate)
    if fate != "applied":
        world.do(delete)
    world.leader.changed([AnyRows(GROUP)], world.index)
    world.advance(60)
    assert a.error is not None
    assert a.error.retriable
    assert world.leader.groups == {}
    a.connect()
    world.run()
    assert a.welcome is not None


@pytest.mark.parametrize("ordering", [PARTITION, KEY, NONE])
def test_a_group_that_is_recreated_during_a_join_starts_from_the_beginning(ordering: int) -> None:
    world = World({"t": 1})
    a = Client(world, "a", definition=definition(ordering=ordering))
    world.publish("t", 0, b"k")
    world.run()
    a.ack(("t", 0, 0))
    world.settle_down()
    a.disconnect(orderly=True)
    world.run()
    b = Client(world, "b", definition=definition(ordering=ordering))
    world.step("dropped")  # until that is decided no rows are read
    world.do(encode_op(log_pb2.Op(delete_group=log_pb2.DeleteGroupOp(group=GROUP))))
    world.leader.changed([AnyRows(GROUP)], world.index)
    world.define(ordering=ordering)
    world.run()
    assert b.seen == [("t", 0, 0)]
    b.ack(("t", 0, 0))
    world.settle_down()
    assert world.floor() == 1


def test_a_deleted_topic_that_matched_a_pattern_is_no_longer_read() -> None:
    world = World({"a1": 1, "a2": 1})
    client = Client(world, "c", definition=bus_pb2.GroupDefinition(patterns=["a?"]))
    world.run()
    world.publish("a2", 0, b"")
    world.run()
    world.delete("a2")
    world.run()
    assert client.error is None
    assert list(client.slots.values()) == [("a1", 0)]
    world.publish("a1", 0, b"")
    world.run()
    assert client.seen[-1] == ("a1", 0, 0)


@pytest.mark.parametrize("fate", ["lost", "dropped", NoLeaderError("no")])
@pytest.mark.parametrize("which", [0, 1])
def test_a_join_succeeds_although_a_proposals_answer_is_lost(fate: str | NoLeaderError, which: int) -> None:
    """The answer to the definition or to the reshape is lost, with or without the operation."""
    world = World()
    a = Client(world, "a", definition=definition())
    for n in range(which + 1):
        world.step(fate if n == which else "applied")
    world.advance(3)
    assert a.welcome is not None
    assert world.owners() == {0: "a", 1: "a", 2: "a"}
    world.publish("t", 0, b"")
    world.run()
    assert a.seen == [("t", 0, 0)]


@pytest.mark.parametrize("fate", ["applied", "lost", "dropped", "late"])
def test_a_moving_partition_delivers_no_records(fate: str) -> None:
    world = World({"t": 2})
    a = Client(world, "a", definition=definition())
    world.run()
    b = Client(world, "b")
    for n in (0, 1):
        world.publish("t", n, b"")
    a.pump()
    assert len(a.seen) == 1
    world.step(fate)
    world.advance(3)
    assert len(a.seen) == len(b.seen) == 1
    assert {*a.seen, *b.seen} == {("t", 0, 0), ("t", 1, 0)}


@pytest.mark.parametrize("fate", [NoLeaderError("no"), "dropped"])
def test_a_reconnecting_member_does_not_wait_behind_a_failed_proposal(fate: str | NoLeaderError) -> None:
    world = World()
    a = Client(world, "a", definition=definition())
    world.run()
    a.disconnect()
    Client(world, "b")
    world.step(fate)
    a.connect()
    a.pump()
    assert a.welcome is not None


def test_a_member_that_returns_during_its_removal_gets_records_if_the_removal_fails() -> None:
    world = World({"t": 1})
    a = Client(world, "a", definition=definition())
    world.run()
    a.disconnect(orderly=True)
    a.connect()
    assert list(world.step(NoLeaderError("no")).reshape.leave) == ["a"]
    world.publish("t", 0, b"")
    world.advance(1)
    assert a.seen == [("t", 0, 0)]


def test_other_activity_does_not_postpone_a_members_expiry() -> None:
    world = World()
    a, b = (Client(world, name, definition=definition()) for name in "ab")
    world.run()
    a.disconnect()
    world.now += 1.6
    for _ in range(4):
        world.now += 0.0005
        b.pump()
        world.leader.tick()
    world.run()
    assert world.members() == ["b"]


def test_a_members_expiry_still_happens_after_an_exception_in_tick(monkeypatch: pytest.MonkeyPatch) -> None:
    world = World()
    client = Client(world, "a", definition=definition())
    world.run()
    client.disconnect()
    world.run()

    def fail(now: float) -> None:
        raise ZeroDivisionError

    with monkeypatch.context() as patched:
        patched.setattr(world.group, "tick", fail)
        with pytest.raises(ZeroDivisionError):
            world.advance(60)
    at = world.leader.tick()
    assert at is not None
    assert world.now < at <= world.now + 1.0, "soon, and not at once"
    world.advance(120)
    assert world.members() == [], "its grace is over"


def test_an_exception_in_one_group_does_not_hide_new_topics_from_others(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    world = World({"a1": 1})
    patterns = bus_pb2.GroupDefinition(patterns=["a*"])
    first = Client(world, "c", definition=patterns)
    world.run()

    def fail(index: int, now: float) -> None:
        raise ZeroDivisionError

    other = LiveGroup("other", world.group.state.context, world.now)
    world.leader.groups = {"other": other, **world.leader.groups}
    monkeypatch.setattr(other, "topics_changed", fail)
    with pytest.raises(ZeroDivisionError):
        world.create("a2")
    world.run()
    world.advance(1.0)
    assert sorted(first.slots.values()) == [("a1", 0), ("a2", 0)]


@pytest.mark.parametrize("ordering", [PARTITION, KEY, NONE])
@pytest.mark.parametrize("how", ["OFFSET_OUT_OF_RANGE", "STALE_GROUP"])
def test_a_leader_reloads_a_group_when_the_log_contradicts_it(
    how: str, ordering: int, caplog: pytest.LogCaptureFixture
) -> None:
    world = World({"t": 2, "dead": 1})
    wants = definition(ordering=ordering, dead_letter_topic="dead")
    a, b = (Client(world, member, definition=wants, credits=3) for member in "ab")
    world.run()
    for partition in (0, 1):
        world.publish("t", partition, b"1", b"2", b"3")
    world.run()
    assert len(a.handed) == len(b.handed) == 3
    before, reshapes = world.owners(), len(world.reshapes())
    done = min(a.handed)
    a.ack(done)
    world.settle_down()

    world.mislead(how)
    lost = max(b.handed)
    b.ack(lost)  # goes along with what is refused
    world.advance(1)
    (event,) = [each for each in world.events if isinstance(each, GroupDiverged)]
    assert event == GroupDiverged("g", how)
    assert "please report this" in caplog.text
    for client in (a, b):
        assert client.error is not None
        assert client.error.retriable
        client.seen.clear()
        client.connect(holding=list(client.handed))
    world.advance(0.5)
    assert (world.owners(), len(world.reshapes())) == (before, reshapes)
    for client in (a, b):
        client.ack(*client.handed)
    world.settle_down()
    assert [world.settled("t", partition) for partition in (0, 1)] == [{0, 1, 2}] * 2
    assert a.seen + b.seen == [lost]
    assert world.retries() == {}


def test_a_leader_reloads_a_group_instead_of_settling_too_far_ahead() -> None:
    """The leader must not wait, as it would if storage were full."""
    world = World({"t": 1}, StateLimits(max_settled_ahead=6))
    a = Client(world, "a", definition=definition(ordering=KEY, max_unacked=5))
    world.run()
    world.publish("t", 0, *(b"%d" % n for n in range(20)))
    world.run()
    world.group.settling.settle((world.topics["t"], 0), [(12, 13)], world.now)
    world.advance(1)
    a.connect()
    world.run()
    a.ack(("t", 0, 1))
    world.settle_down()
    assert world.settled() == {1}


def test_a_static_member_that_returns_in_the_same_process_is_not_charged() -> None:
    world = World({"t": 1})
    world.publish("t", 0, b"k")
    a = Client(world, "a", definition=definition(), static_grace_ms=60_000)
    world.run()
    a.start["welcomed"] = True
    a.connect()
    world.settle_down()
    assert (len(a.seen), world.retries()) == (2, {})


@pytest.mark.parametrize("record_comes", ["never", "before", "after"])
def test_a_let_go_after_a_withdrawn_handover_holds_only_until_the_next_record(record_comes: str) -> None:
    """A worker finishes ``on_revoked`` anyway, and calls ``on_assigned`` again for the next record."""
    world = World({"t": 2})
    a = Client(world, "a", definition=definition(), lets_go=True)
    world.run()
    passing = Client(world, "c")
    world.run()
    (moves,) = a.revoked()
    passing.disconnect(orderly=True)
    world.settle_down()
    for step in ("before", "let go", "after"):
        if step == record_comes:
            world.publish(*moves, b"")
        elif step == "let go":
            a.let_go(moves)
        world.run()
    a.ack(*a.seen)
    world.define(ack_timeout_ms=60_000)
    world.settle_down()
    Client(world, "b")
    world.settle_down()
    assert ("b" in world.owners().values()) == (record_comes == "never")


def test_a_members_definition_is_refused_if_the_feature_level_lacks_one_of_its_fields() -> None:
    world = World({"t": 1})
    world.level = FILTERS.level - 1
    a = Client(world, "a", definition=definition(where="json.n > 0"))
    world.run()
    assert a.error is not None
    assert a.error.metadata["needed"] == str(FILTERS.level)
    assert world.proposed == []
