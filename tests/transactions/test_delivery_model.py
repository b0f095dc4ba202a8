"""Members whose records only transactions settle, against what must hold of any run.

Answers of transactions are lost, late, or come in another order than that of the log; leaders change between
two tries, and others consume the same records by place. Members ask again under the same id, or give up.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from itertools import count

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from holdfast.cluster.commands import check_op, encode_op
from holdfast.cluster.delivery.group.outcomes.claims import Claim
from holdfast.cluster.delivery.membership.sessions import Session
from holdfast.cluster.results import AnyRows
from holdfast.common.offset_runs import ranges_of
from holdfast.errors import (
    AlreadySettledError,
    DeadlineExceededError,
    HoldfastError,
    OutcomeUnknownError,
    OverloadedError,
    from_reason,
)
from holdfast.storage import flows, groups, idempotency
from holdfast.v1 import bus_pb2, log_pb2
from tests.support.live_kit import GROUP, Place
from tests.support.live_model import KEY, NONE, PARTITION, PARTITIONS, Model, Worker

UNKNOWN = OutcomeUnknownError("who knows")


class Deal:
    """A transaction, as the member that wants it sees it."""

    def __init__(self, worker: Worker, identity: bytes, places: list[Place]) -> None:
        self.worker = worker
        self.id = identity
        self.places = places
        self.asked: bus_pb2.Consumed | None = None
        self.leases = self.held()  # as it was asked for first
        self.waits = False  # for an answer
        self.under_way = 0  # calls that the leader has not answered

    def held(self) -> dict[Place, object]:
        handed = self.worker.handed
        return {
            at: (self.worker.session, handed[at].slot, handed[at].lease) for at in self.places if at in handed
        }


class Transacting(Model):
    """One run."""

    def __init__(self, seed: int, ordering: int, *, seeks: bool = False) -> None:
        super().__init__(seed, ordering)
        self.definition.semantics = bus_pb2.SEMANTICS_EXACTLY_ONCE
        self.deals: list[Deal] = []
        #: The stream in which a member last asked to commit each record of its present delivery.
        self.committed_in: dict[tuple[Worker, Place], Session] = {}
        self.late: list[Callable[[], None]] = []
        self.numbers = count(1)
        self.calm = False
        self.seeks = seeks
        self.floors = [0] * PARTITIONS

    # -- members ------------------------------------------------------------

    def is_busy(self, worker: Worker, place: Place) -> bool:
        return any(deal.worker is worker and place in deal.places for deal in self.deals)

    def handled(self, worker: Worker, place: Place) -> None:
        others = [at for at in worker.handed if at != place and not self.is_busy(worker, at)]
        places = [place, *self.draw.sample(others, min(len(others), self.draw.choice([0, 0, 1, 3])))]
        deal = Deal(worker, next(self.numbers).to_bytes(16, "big"), sorted(places))
        self.deals.append(deal)
        self.ask(deal)

    def ask(self, deal: Deal) -> None:
        """The first call, or a repeat."""
        worker, world = deal.worker, self.world
        if worker.session is None or not worker.session.welcomed or deal.waits:
            return
        if all(self.is_its_own(worker, place) for place in deal.places):
            deal.asked = self.named(worker, deal.places)
        if deal.asked is None:
            self.told(deal, done=False)
            return
        deal.waits = True
        try:
            claim = world.leader.claim(deal.asked)
        except HoldfastError:
            if deal.under_way:
                deal.waits = False
                return
            fence = encode_op(log_pb2.Op(settle=log_pb2.SettleOp(group=GROUP)))
            world.queue.append((fence, lambda _: self.told(deal, done=self.is_known(deal))))
            return
        self.propose(deal, claim)

    def is_its_own(self, worker: Worker, place: Place) -> bool:
        """It can be named to the leader."""
        return place in worker.handed and bool(
            worker.handed[place].slot or place[:2] in worker.slots.values()
        )

    def named(self, worker: Worker, places: Iterable[Place]) -> bus_pb2.Consumed:
        assert worker.session is not None
        message = bus_pb2.Consumed(group=GROUP, session=worker.session.id)
        for place in places:
            it = worker.handed[place]
            slot = it.slot or worker.slot(*place[:2])
            message.offsets.add(slot=slot, lease=it.lease, base=place[2], runs=[0, 1])
        return message

    def is_known(self, deal: Deal) -> bool:
        return self.world.read(lambda r: idempotency.read_transaction(r, deal.id, 0)) is not None

    def told(self, deal: Deal, *, done: bool) -> None:
        """The member hears what became of it."""
        if deal not in self.deals:
            return
        self.deals.remove(deal)
        worker = deal.worker
        for place in deal.places:
            if done:
                if deal.held().get(place) != deal.leases.get(place):  # it is open again
                    self.give_up(worker, place)
                worker.handed.pop(place, None)
                self.confirmed("ack", place)
            else:
                self.give_up(worker, place)

    def give_up(self, worker: Worker, place: Place) -> None:
        if worker.session is None or not worker.session.welcomed or not self.is_its_own(worker, place):
            return
        self.charges[place] += 1  # once in a hundred times
        worker.say("release", [place], worker.nack(place, bus_pb2.NACK_KIND_RELEASE))
        if self.ordering == PARTITION:
            for each in [at for at in worker.handed if at[:2] == place[:2] and at > place]:
                del worker.handed[each]

    # -- the leader's service -----------------------------------------------

    def propose(self, deal: Deal, claim: Claim) -> None:
        world, leader, draw = self.world, self.world.leader, self.draw
        deal.under_way += 1
        self.committed_in.update({(deal.worker, place): claim.session for place in deal.places})
        fate = (
            "answered"
            if self.calm
            else draw.choice(["answered"] * 4 + ["late", "lost", "early", "dropped", "no"])
        )

        def decided(error: HoldfastError | None) -> None:
            if leader is not world.leader:
                return
            deal.under_way -= 1
            leader.decided(claim, error, world.index)
            deal.waits = False
            if not isinstance(error, OutcomeUnknownError | DeadlineExceededError):
                self.told(deal, done=error is None or claim.renounced)

        def applied(result: log_pb2.OpResult) -> None:
            error = None
            if result.HasField("error"):
                wire = result.error
                error = from_reason(wire.reason, wire.message, metadata=dict(wire.metadata))
            elif result.transact.repeated_call:  # as the service does
                claim.renounced = True
                error = AlreadySettledError("by an earlier call")
            else:
                self.applied(deal.places)
            if fate == "answered":
                decided(error)
            elif fate == "late":
                self.late.append(lambda: decided(error))
            elif fate == "lost":
                decided(UNKNOWN)

        op = log_pb2.TransactOp(transaction_id=deal.id, keep_ms=60_000, consume=[claim.settle])
        if fate == "dropped":
            self.late.append(lambda: decided(UNKNOWN))
        elif fate == "no":
            decided(OverloadedError("not now"))
        else:
            world.queue.append((encode_op(log_pb2.Op(transact=op)), applied))
            if fate == "early":
                decided(DeadlineExceededError("too late"))

    def applied(self, places: Iterable[Place]) -> None:
        """A transaction is committed."""
        self.acked.update(places)
        self.consumed.update(places)

    # -- others -------------------------------------------------------------

    def consume_by_place(self) -> None:
        """Somebody who has no lease, through another node."""
        n = self.draw.randrange(PARTITIONS)
        there = self.world.read(lambda r: groups.exists(r, GROUP))
        if not there or not self.world.end("t", n):
            return
        offset = self.draw.randrange(self.world.end("t", n))
        topic_id = self.world.topics["t"]
        op = log_pb2.TransactOp(
            transaction_id=next(self.numbers).to_bytes(16, "big"), keep_ms=60_000, unleased=True
        )
        fence = self.world.read(lambda r: flows.read(r, GROUP, topic_id, n)).fence
        op.consume.add(group=GROUP).flows.add(
            topic_id=topic_id, partition=n, fence=fence, base=offset, runs=[0, 1]
        )
        (result,) = self.world.apply(encode_op(log_pb2.Op(transact=op)))
        if not result.HasField("error"):
            self.applied([("t", n, offset)])
            self.world.leader.changed([AnyRows(GROUP)], self.world.index)
            if GROUP in self.world.leader.groups and not self.world.group.waits_for_rows:
                self.durable.add(("t", n, offset))

    def seek(self) -> None:
        n = self.draw.randrange(PARTITIONS)
        if self.world.read(lambda r: groups.exists(r, GROUP)):
            offset = self.draw.randint(0, self.world.end("t", n))
            self.floors[n] = offset
            open_again = {place for place in self.acked if place[1] == n and place[2] >= offset}
            self.acked -= open_again
            self.consumed -= open_again
            self.world.seek("t", n, offset)

    # -- what happens -------------------------------------------------------

    def turn(self) -> None:
        pick = self.draw.random()
        if pick < 0.1 and self.late:
            self.late.pop(self.draw.randrange(len(self.late)))()
        elif pick < 0.25 and self.deals:
            deal = self.draw.choice(self.deals)
            if deal.waits:
                return
            if self.draw.random() < 0.7:
                self.ask(deal)
            else:
                self.told(deal, done=False)
        elif pick < 0.27:
            self.consume_by_place()
        elif pick < 0.29 and self.seeks:
            self.seek()
        else:
            super().turn()
        self.check_busy()

    def die(self, worker: Worker) -> None:
        super().die(worker)
        self.deals = [deal for deal in self.deals if deal.worker is not worker]

    def forget(self, worker: Worker) -> None:
        super().forget(worker)
        self.deals = [deal for deal in self.deals if deal.worker is not worker]

    def fail_over(self) -> None:
        """Of what was proposed some is committed yet, and nobody hears of it."""
        queue = self.world.queue
        for _ in range(self.draw.randint(0, len(queue))):
            framed, then = queue.popleft()
            (result,) = self.world.apply(framed)
            if callable(then) and not result.HasField("error") and result.HasField("transact"):
                self.applied(consumed_by(check_op(framed).transact))
        self.late.clear()
        for deal in self.deals:
            deal.waits, deal.under_way = False, 0
        super().fail_over()

    def confirmed(self, what: str, place: Place) -> None:
        if not self.seeks:
            super().confirmed(what, place)

    def freed_at_once(self, worker: Worker) -> set[Place]:
        """Return the records whose calls had ended with a commit when the member's stream broke."""
        if worker.session is not None and worker.session.welcomed:
            return set()
        return {
            at for (who, at), session in self.committed_in.items() if who is worker and session.holder.gone
        }

    def check_handed(self, worker: Worker, place: Place, key: bytes, attempts: int) -> None:
        self.committed_in.pop((worker, place), None)
        if not self.seeks:
            super().check_handed(worker, place, key, attempts)

    def check_rows(self) -> None:
        if not self.seeks:
            super().check_rows()
            return
        letters = self.letters()
        for n in range(PARTITIONS):
            for offset in self.settled()[n]:
                place = ("t", n, offset)
                known = offset < self.floors[n] or place in self.acked or place in letters
                assert known, f"{place} was settled by nobody since the seek"

    # -- and in the end -----------------------------------------------------

    def finish(self) -> None:
        """All is well again, and nobody has to end for it: everything is handled, or was given up."""
        self.calm = True
        world = self.world
        if not self.workers:
            self.arrive()
        for worker in self.workers:
            worker.mute = False
            if worker.session is None:
                worker.begin(holding=True)
        done = [set(range(world.end("t", n))) for n in range(PARTITIONS)]
        for _ in range(80):
            while self.late:
                self.late.pop()()
            world.advance(0.5)
            for worker in list(self.workers):
                if worker.session is None:
                    worker.begin(holding=True)
                    continue
                world.leader.credit(worker.session, 10)
                worker.spoke_at = world.now
                for place in list(worker.handed):
                    if self.is_its_own(worker, place) and not self.is_busy(worker, place):
                        self.handled(worker, place)
            for deal in list(self.deals):
                self.ask(deal)  # as whoever does not give up
            if [world.settled("t", n) for n in range(PARTITIONS)] == done and not self.deals:
                break
        else:
            raise AssertionError(f"it stands still: {self.settled()} is settled, leased is {self.leases()}")
        world.advance(1.0)
        self.check_rows()
        assert not self.leases(), "a lease outlives its record"

    def leases(self) -> list[tuple[str, int, int, int]]:
        return [
            (it.holder.id, place.key[1], it.first, it.end)
            for place in self.world.group.state.partitions
            for it in place.flow.leases
        ]


def consumed_by(op: log_pb2.TransactOp) -> list[Place]:
    return [
        ("t", flow.partition, offset)
        for flow in op.consume[0].flows
        for first, end in ranges_of(flow.base, flow.runs)
        for offset in range(first, end)
    ]


@pytest.mark.parametrize("ordering", [PARTITION, KEY, NONE])
@settings(max_examples=60, deadline=None)
@given(seed=st.integers(0, 1 << 40))
@example(seed=92190)  # A transaction fails while its member is disconnected.
def test_random_runs_keep_the_invariants(ordering: int, seed: int) -> None:
    model = Transacting(seed, ordering)
    for _ in range(model.draw.randint(20, 250)):
        model.turn()
    model.finish()


@pytest.mark.parametrize("ordering", [PARTITION, KEY, NONE])
@settings(max_examples=60, deadline=None)
@given(seed=st.integers(0, 1 << 40))
def test_random_runs_with_seeks_keep_the_invariants(ordering: int, seed: int) -> None:
    model = Transacting(seed, ordering, seeks=True)
    for _ in range(model.draw.randint(20, 250)):
        model.turn()
    model.finish()
