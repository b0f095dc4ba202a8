"""A group that reads a topic again gets each redriven record once."""

from __future__ import annotations

import pytest

from holdfast.cluster.commands import encode_op
from holdfast.cluster.delivery.dead_letters import record_format
from holdfast.cluster.delivery.dead_letters.record_format import Plain
from holdfast.cluster.delivery.events import CopiesSkipped
from holdfast.cluster.results import AnyRows
from holdfast.headers import REDRIVE_GROUP
from holdfast.storage import flows
from holdfast.v1 import bus_pb2, log_pb2
from tests.support.live_kit import GROUP, Client, World, definition

GROUPS = {
    "by partition": {"ordering": bus_pb2.ORDERING_PARTITION},
    "by key": {"ordering": bus_pb2.ORDERING_KEY},
    "unordered": {"ordering": bus_pb2.ORDERING_NONE},
    "by tenant": {"ordering": bus_pb2.ORDERING_KEY, "fair_by": "key"},
}


class Projection:
    """Drives a group with one member on a topic with three records of one key."""

    def __init__(self, **fields):
        self.world = World({"t": 1, "dead": 1})
        self._definition = definition(dead_letter_topic="dead", **fields)
        self.join()
        self.world.publish("t", 0, b"k", b"k", b"k")

    def join(self):
        # With few credits, a credit that a skipped copy keeps would soon stop the member.
        self.member = Client(self.world, "a", definition=self._definition, credits=2)
        self.world.run()

    def work(self, *failing):
        """Handle all that comes, rejecting some offsets; return the offsets that were acknowledged."""
        done = []
        self.world.settle_down()
        while self.member.handed:
            place = min(self.member.handed)
            returned = 1
            if place[2] in failing:
                self.member.nack(place, bus_pb2.NACK_KIND_REJECT)
                if self._definition.ordering == bus_pb2.ORDERING_PARTITION:
                    returned += len(self.member.handed)
                    self.member.handed.clear()
            else:
                self.member.ack(place)
                done.append(place[2])
            self.world.leader.credit(self.member.session, returned)
            self.world.settle_down()
        assert self.world.floor() == self.world.end("t", 0)
        return sorted(done)

    def append(self, *records):
        world = self.world
        for at, record in enumerate(records, world.end("t", 0)):
            world.values["t", 0, at] = record.value
        op, batches = record_format.append_op(world.topics["t"], [(0, record) for record in records])
        world.do(encode_op(log_pb2.Op(append=op), batches))
        world.leader.touch([(world.topics["t"], 0)])

    def redrive(self, *numbers):
        letters = self.world.letters("dead")
        self.append(*[record_format.redriven(letters[number], for_group=True) for number in numbers])

    def seek(self, offset, *failing):
        self.world.seek("t", 0, offset)
        return self.work(*failing)

    def skipped(self):
        return [at for event in self.world.events if isinstance(event, CopiesSkipped) for at in event.offsets]


@pytest.fixture(params=GROUPS)
def group(request):
    """Return a group in which offsets 0 and 1 failed, and their copies at 3 and 4 were handled."""
    group = Projection(**GROUPS[request.param])
    assert group.work(0, 1) == [2]
    group.redrive(0, 1)
    assert group.work() == [3, 4]
    return group


def test_a_seek_delivers_the_original_or_its_copy_and_never_both(group):
    group.world.publish("t", 0, b"k")
    assert group.work() == [5]
    assert group.seek(0) == [0, 1, 2, 5]
    assert group.skipped() == [3, 4]
    assert group.seek(1) == [1, 2, 3, 5]
    assert group.seek(2) == [2, 3, 4, 5]


def test_a_new_leader_skips_the_copies_too(group):
    group.member.disconnect(orderly=True)
    group.world.settle_down()
    group.world.seek("t", 0, 0)
    group.world.lead()
    group.join()
    assert group.work() == [0, 1, 2]


def test_a_redrive_after_the_seek_is_delivered(group):
    assert group.seek(0, 1) == [0, 2]
    group.redrive(2)
    assert group.work() == [5]


def test_of_several_copies_of_one_record_only_the_first_in_reach_is_delivered():
    group = Projection()
    assert group.work(0) == [1, 2]
    group.redrive(0)
    assert group.work(3) == []
    group.redrive(1)
    assert group.work() == [4]
    assert group.seek(0) == [0, 1, 2]
    assert group.seek(1) == [1, 2, 3]
    assert group.seek(4) == [4]


@pytest.mark.parametrize("readers_lag", [False, True])
def test_a_group_that_is_deleted_and_created_again_skips_the_copies(group, readers_lag, monkeypatch):
    if readers_lag:
        # The leader may get the answer that opens a partition before its readers see the new row.
        read = flows.read
        monkeypatch.setattr(
            flows, "read", lambda r, *key: read(r, *key) if hasattr(r, "put") else flows.EMPTY
        )
    group.member.disconnect(orderly=True)
    group.world.settle_down()
    group.world.do(encode_op(log_pb2.Op(delete_group={"group": GROUP})))
    group.world.leader.changed([AnyRows(GROUP)], group.world.index)
    group.join()
    assert group.work() == [0, 1, 2]


def test_records_that_only_look_like_copies_are_delivered(group):
    copy = record_format.redriven(group.world.letters("dead")[0], for_group=True)
    of_an_older_topic = tuple((name, b"1" if name.endswith("append-us") else v) for name, v in copy.headers)
    group.append(
        Plain(b"k", REDRIVE_GROUP.encode(), 0),
        Plain(b"k", b"no place", 0, ((REDRIVE_GROUP, GROUP.encode()),)),
        Plain(b"k", b"imported", 0, of_an_older_topic),
    )
    assert group.work() == [5, 6, 7]
    assert group.seek(0) == [0, 1, 2, 5, 6, 7]


@pytest.mark.parametrize("kind", GROUPS)
def test_copies_for_others_are_skipped_between_records_and_by_a_new_leader(kind):
    group = Projection(**GROUPS[kind])
    plain, foreign = Plain(b"k", b"plain", 0), Plain(b"k", b"copy", 0, ((REDRIVE_GROUP, b"other"),))
    group.append(foreign, plain, foreign, foreign, plain)
    group.append(foreign)
    assert group.work(4) == [0, 1, 2, 7]
    assert group.skipped() == [3, 5, 6, 8]
    group.member.disconnect(orderly=True)
    group.append(foreign, plain)
    group.world.settle_down()
    group.world.lead()
    group.join()
    assert group.work() == [10]
