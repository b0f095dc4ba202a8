"""A member under random steps, against a small broker. Messages take their time in both directions."""

from collections import deque
from itertools import count, takewhile
from random import Random

import pytest

from holdfast.client.consuming.member_core import MemberCore
from holdfast.client.consuming.record_states import State
from holdfast.client.model.verdict import RELEASE, Outcome, Verdict
from holdfast.common.offset_runs import offsets_of, runs_of
from holdfast.v1 import bus_pb2
from tests.support.member_kit import sparse

PARTITIONS, OFFSETS = (0, 1), range(6)
WEIGHTS = {
    **{"deliver": 6, "hear": 10, "take": 8, "ack": 6, "ack_through": 1, "nack": 1, "release": 1},
    **{"send": 5, "answer": 5, "reconnect": 2, "expire": 2, "seek": 1, "restore": 0.5},
    **{"ack_earlier_delivery": 2, "commit": 3, "learn_of_commit": 2},
}


class Model:
    """Keeps leases as the protocol says, by partition or with every record its own key.

    A seek and a restore begin a new *epoch* of a partition, which its records carry as their append time.
    """

    def __init__(self, seed, in_order):
        self.random, self.in_order, self.numbers = Random(seed), in_order, count(1)
        self.member = MemberCore(bus_pb2.SubscribeStart(group="g"), lambda: 0, max_in_flight=100)
        self.epochs, self.generations = dict.fromkeys(PARTITIONS, 0), dict.fromkeys(PARTITIONS, 0)
        self.settled, self.leases, self.slot = set(), {}, -1
        self.to_member, self.to_broker = deque(), deque()
        #: The records that the application has taken, and (partition, offset, epoch) of those it has handled.
        self.taken, self.handled = [], set()
        #: The records of stored commits whose answers are late, or were lost and are asked for again.
        self.committed = []
        self.reconnect()

    # -- the broker

    def tell(self, **message):
        self.to_member.append(bus_pb2.SubscribeResponse(**message))

    def assign(self):
        field = "fence" if self.in_order else "seek_generation"
        parts = [
            {"topic": "t", "partition": p, "slot": self.slot + p, field: self.generations[p]}
            for p in PARTITIONS
        ]
        self.tell(assignment={"partitions": parts})

    def unsettled(self, p):
        return [at for at in OFFSETS if (p, at) not in self.settled]

    def deliver(self, partition=None, most=None):
        p = self.random.choice(PARTITIONS) if partition is None else partition
        free = [at for at in self.unsettled(p) if (p, at) not in self.leases]
        if offsets := free[: most or self.random.randint(1, 3)]:
            lease = next(self.numbers)
            self.leases |= {(p, at): lease for at in offsets}
            self.tell(delivery={"lease": lease, "sparse": [sparse(self.slot + p, offsets, self.epochs[p])]})

    def answer(self):
        if not self.to_broker:
            return
        settle, refusals = self.to_broker.popleft(), []

        def holds(said, at):
            if self.leases.get((said.slot - self.slot, at)) == said.lease:
                return True
            where = {"slot": said.slot, "lease": said.lease, "first_offset": at, "last_offset": at}
            refusals.append(where | {"error": {"reason": "LEASE_EXPIRED"}})
            return False

        for acks in settle.acks:
            p = acks.slot - self.slot
            for at in offsets_of(acks.base, acks.runs):
                if holds(acks, at):
                    assert (p, at, self.epochs[p]) in self.handled, "a record is skipped"
                    del self.leases[p, at]
                    self.settled.add((p, at))
        for nack in settle.nacks:
            if holds(nack, nack.offset):
                self.end_leases(nack.slot - self.slot, nack.offset, OFFSETS.stop if self.in_order else 1)
        self.tell(settled={"number": settle.number, "refusals": refusals})

    def end_leases(self, p, first=0, length=OFFSETS.stop):
        for at in range(first, first + length):
            self.leases.pop((p, at), None)

    def expire(self):
        self.end_leases(self.random.choice(PARTITIONS))

    def rewind(self, p):
        self.epochs[p] = next(self.numbers)
        self.settled -= {(p, at) for at in OFFSETS}
        self.end_leases(p)

    def seek(self, partition=None):
        p = self.random.choice(PARTITIONS) if partition is None else partition
        self.rewind(p)
        self.generations[p] += 1
        self.assign()

    def restore(self):
        self.member.disconnected()
        self.member.restored()
        for p in PARTITIONS:
            self.rewind(p)
        self.reconnect()

    def reconnect(self):
        """A new leader knows no leases. It grants most claims of unsettled records."""
        self.to_member.clear()
        self.to_broker.clear()
        self.member.disconnected()
        self.slot, self.leases, kept = self.slot + len(PARTITIONS), {}, []
        for claim in self.member.greeting(0.0).start.holding:
            p = claim.partition
            claimed, unsettled = offsets_of(claim.base, claim.runs), self.unsettled(p)
            # An ordered partition grants no claim behind a record that has to be delivered first.
            offsets = list((takewhile if self.in_order else filter)(claimed.__contains__, unsettled))
            if offsets and self.random.random() < 0.8:
                self.leases |= {(p, at): 0 for at in offsets}
                base, runs = runs_of(offsets)
                kept.append({"topic": "t", "partition": p, "base": base, "runs": runs})
        ordering = bus_pb2.ORDERING_PARTITION if self.in_order else bus_pb2.ORDERING_NONE
        self.tell(welcome={"definition": {"ordering": ordering}, "kept": kept})
        self.assign()

    # -- the member's link

    def hear(self):
        if self.to_member:
            self.member.receive(self.to_member.popleft())

    def send(self):
        if self.member.is_assigned:
            self.to_broker += [each.settle for each in self.member.requests(0.0) if each.HasField("settle")]

    # -- the application

    def take(self):
        self.taken += self.member.take_some(self.random.randint(1, 3))

    def pick(self):
        """Return one of the last records, whether or not it still counts."""
        return self.random.choice(self.taken[-6:])

    def ack(self, record=None):
        record = record or self.pick()
        self.handled.add((record.partition, record.offset, record.append_time_us))
        self.member.ack(record)

    def ack_earlier_delivery(self):
        """Acknowledge a record that has come again, which must change nothing."""
        latest = {each[:3]: each for each in self.taken}
        if earlier := [each for each in self.taken if latest[each[:3]] is not each]:
            before = self.member.records.open
            self.member.ack(self.random.choice(earlier))
            assert self.member.records.open == before

    def ack_through(self):
        last = self.pick()
        epochs = {each.append_time_us for each in self.taken if each[:2] == last[:2]}
        is_held = self.member.records.judge(last)[0].name in ("VALID", "BEFORE_SEEK")
        for epoch in epochs if is_held else [each for each in epochs if each <= last.append_time_us]:
            self.handled |= {(last.partition, at, epoch) for at in range(last.offset + 1)}
        self.member.records.ack_through(last)

    def commit(self):
        """Store a transaction that consumes a record, if the lease that it names is in force."""
        record = self.pick()
        place = record.partition, record.offset
        if self.member.records.lease(record) == (self.slot + record.partition, self.leases.get(place)):
            assert record.append_time_us == self.epochs[record.partition], "a record is skipped"
            del self.leases[place]
            self.settled.add(place)
            self.committed.append(record)
            self.taken = [each for each in self.taken if each is not record]

    def learn_of_commit(self):
        """Answer a commit. It is a call of its own, so its answer outlives streams, seeks and restores."""
        if self.committed:
            self.member.records.consumed(self.committed.pop(self.random.randrange(len(self.committed))))

    def nack(self):
        self.member.nack(self.pick(), Verdict(Outcome.RETRY))

    def release(self):
        self.member.nack(self.pick(), RELEASE)

    def check(self):
        records = self.member._records  # The pending acks stay pending, so that several are applied at once.
        states = [hold.state for each in records.partitions.values() for hold in each.records.values()]
        assert records.open == states.count(State.WAITING) + states.count(State.BEGUN)
        if self.member.is_assigned:
            assert not {State.CLAIMED, State.DECIDED, State.DROPPED}.intersection(states)

    def finish(self):
        """Handle everything without further faults."""
        for _ in range(8):
            self.send()
            while self.to_member or self.to_broker:
                self.hear()
                self.answer()
                self.send()
            while self.committed:
                self.learn_of_commit()
            self.taken += iter(self.member.take_one, None)
            while self.taken:
                self.ack(self.taken.pop(0))
            for p in PARTITIONS:
                self.deliver(p, len(OFFSETS))


def run(seed, in_order):
    model = Model(seed, in_order)
    for step in model.random.choices(list(WEIGHTS), list(WEIGHTS.values()), k=80):
        if model.taken or step not in ("ack", "ack_through", "nack", "release", "commit"):
            getattr(model, step)()
            model.check()
    model.finish()
    assert model.settled == {(p, at) for p in PARTITIONS for at in OFFSETS}, "a record is stuck"
    assert not model.member.records.unconfirmed
    assert model.member.records.open == 0


@pytest.mark.parametrize("in_order", [False, True])
@pytest.mark.parametrize("seeds", [range(50), range(50, 400)], ids=["few", "many"])
def test_no_record_is_skipped_and_none_is_stuck(seeds, in_order):
    for seed in seeds:
        print("seed", seed)
        run(seed, in_order)


@pytest.mark.parametrize("in_order", [False, True])
@pytest.mark.parametrize("steps", ["deliver", "reconnect", "reconnect hear", "reconnect hear hear"])
def test_the_late_answer_of_a_commit_strands_no_record_after_a_seek(steps, in_order):
    model = Model(1, in_order)
    model.deliver(0, 1)
    while model.to_member:
        model.hear()
    model.take()
    model.commit()
    model.seek(0)
    if steps == "deliver":
        model.deliver(0, 1)
        while model.to_member:
            model.hear()
    else:
        for step in steps.split():
            getattr(model, step)()
    model.learn_of_commit()
    model.finish()
    assert not model.unsettled(0)
