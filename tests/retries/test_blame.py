"""The brokers charge a death or a silence only to a record that ran alone."""

from __future__ import annotations

from itertools import count

import pytest

from holdfast.storage.retries import State
from holdfast.v1 import bus_pb2
from tests.support.live_kit import Client, World, definition

PARTITION, KEY, NONE = bus_pb2.ORDERING_PARTITION, bus_pb2.ORDERING_KEY, bus_pb2.ORDERING_NONE
JOINED = {}
EARLIER_WORKER = {"own_topics": True, "key_runs": True}
WORKER = {**EARLIER_WORKER, "announces_suspects": True}
A = ("t", 0, 0)


class Group:
    """Starts members of a group that has records in each partition."""

    def __init__(self, ordering=NONE, *, attempts=1, partitions=1, records=2, **fields):
        self.world = World({"t": partitions, "dead": 1})
        retry = bus_pb2.RetryPolicy(max_attempts=attempts)
        self.definition = definition(
            ordering=ordering, retry=retry, dead_letter_topic="dead", ack_timeout_ms=5_000, **fields
        )
        self._names = count()
        for partition in range(partitions):
            self.world.publish("t", partition, *(b"%d" % (n % 7) for n in range(records)))

    def start(self, **start):
        member = Client(self.world, f"m{next(self._names)}", definition=self.definition, **start)
        self.world.settle_down()
        return member

    def lose(self, *members, silently=False):
        if silently:
            self.world.advance(5.1)
        for member in members:
            member.disconnect()
        self.world.advance(2)

    def rows(self):
        return {offset: (row.attempts, row.state) for offset, row in self.world.retries().items()}


def announce(member, place):
    of = bus_pb2.OffsetRuns(slot=member.slot(*place[:2]), base=place[2], runs=[0, 1])
    member.settle(extensions=[bus_pb2.Extension(of=of)])


@pytest.mark.parametrize("start", [JOINED, EARLIER_WORKER, WORKER], ids=["joined", "earlier", "worker"])
@pytest.mark.parametrize("ordering", [PARTITION, KEY, NONE])
@pytest.mark.parametrize(
    ("attempts", "partitions", "prefetch", "silently"),
    [(1, 1, 1_000, False), (1, 3, 8, True), (3, 3, 1_000, True), (2, 1, 1, False)],
)
def test_a_killer_costs_its_attempts_and_two_crashes(
    start, ordering, attempts, partitions, prefetch, silently
):
    """The last acks die with each member, and a new leader follows each crash."""
    group = Group(ordering, attempts=attempts, partitions=partitions, records=24)
    world, killer, crashes = group.world, ("t", partitions - 1, 19), 0
    member = group.start(credits=prefetch, **start)
    while held := list(member.handed):
        assert all(member.handed[place].attempts == 0 for place in held if place != killer)
        if start is WORKER and member.session.holder.alone:
            announce(member, *held)
        if killer in held:
            crashes += 1
            assert crashes <= attempts + 2
            group.lose(member, silently=silently)
            world.lead()
            member = group.start(credits=prefetch, **start)
        else:
            member.ack(*held)
            world.leader.credit(member.session, len(held))
            world.settle_down()
    assert crashes >= attempts
    assert [letter.record.value for letter in world.letters("dead")] == [world.values[killer]]
    assert all(world.settled("t", partition) == set(range(24)) for partition in range(partitions))


def test_a_suspect_that_waits_for_its_process_is_not_charged():
    group = Group(records=1, max_lease_ms=1_000)
    for _ in range(4):
        group.lose(group.start(**WORKER))
    member = group.start(**WORKER)
    group.world.advance(3)
    assert group.rows() == {0: (0, State.SUSPECT)}
    announce(member, A)
    group.lose(member)
    assert len(group.world.letters("dead")) == 1


def test_members_that_die_together_make_no_suspects():
    group = Group(records=6)
    group.lose(*[group.start(credits=2) for _ in range(3)])
    assert group.rows() == {}
    assert len(group.start().handed) == 6


def test_only_records_that_were_lost_before_become_suspects():
    group = Group(records=4)
    group.lose(group.start(credits=2))
    group.lose(group.start())
    assert group.rows() == {0: (0, State.SUSPECT), 1: (0, State.SUSPECT)}


def test_a_seek_forgets_a_loss():
    group = Group()
    group.lose(group.start())
    group.world.seek("t", 0, 0)
    group.lose(group.start())
    assert group.rows() == {}


@pytest.mark.parametrize(
    ("start", "first"), [(WORKER, 16), ({**WORKER, "concurrency": 40}, 40), (JOINED, 100)]
)
@pytest.mark.parametrize("ordering", [PARTITION, NONE])
def test_a_handler_prefetches_few_lost_records(ordering, start, first):
    group = Group(ordering, records=400)
    group.lose(group.start(credits=100))
    member = group.start(credits=100, **start)
    assert len(member.handed) == first
    while min(member.handed)[2] < 100:
        held = list(member.handed)
        member.ack(*held)
        group.world.leader.credit(member.session, len(held))
        group.world.settle_down()
    assert len(member.handed) == 100
