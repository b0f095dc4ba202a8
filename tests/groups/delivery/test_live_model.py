"""Groups on a leader against what must hold of any run.

Members come, go, die and fall silent, answers and leaders are lost. The clients do what an SDK does: they
hold on to what they work on over a lost stream, and say so on the next one.
"""

from __future__ import annotations

from collections import Counter
from typing import Any

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from holdfast.cluster.commands import encode_op
from holdfast.cluster.results import AnyRows
from holdfast.cluster.state.limits import StateLimits
from holdfast.storage import groups
from holdfast.storage.retries import State
from holdfast.v1 import bus_pb2, log_pb2
from tests.support.live_kit import GROUP, Place
from tests.support.live_model import KEY, NONE, PARTITION, PARTITIONS, Model, Worker


class Sought(Model):
    """A run in which somebody sets the group's position: nothing from before settles anything after."""

    def __init__(self, seed: int, ordering: int) -> None:
        super().__init__(seed, ordering)
        self.floors = [0] * PARTITIONS
        self.delivered: set[Place] = set()  # since the last seek
        self.seeks = 0

    def turn(self) -> None:
        there = self.world.read(lambda reader: groups.exists(reader, GROUP))
        if there and self.draw.random() < 0.05:
            n = self.draw.randrange(PARTITIONS)
            self.floors[n] = self.draw.randint(0, self.world.end("t", n))
            self.delivered = {place for place in self.delivered if place[1] != n}
            self.world.seek("t", n, self.floors[n])
            self.seeks += 1
            self.check_busy()
        super().turn()

    def check_handed(self, worker: Worker, place: Place, key: bytes, attempts: int) -> None:
        self.delivered.add(place)

    def confirmed(self, what: str, place: Place) -> None:
        """It may have been undone."""

    def check_rows(self) -> None:
        letters = self.letters()
        for n in range(PARTITIONS):
            for offset in self.settled()[n]:
                place = ("t", n, offset)
                known = place in self.delivered or place in self.claimed or place in letters
                assert offset < self.floors[n] or known, f"{place} is settled by an ack from before the seek"


class Misled(Model):
    """A run in which the leader is wrong about the group now and then, and begins anew."""

    def turn(self) -> None:
        group = self.world.leader.groups.get(GROUP)
        if group is not None and group.state.partitions.by_key and self.draw.random() < 0.03:
            self.world.mislead()
            group.answers.refusals = 4  # the next one is enough
        super().turn()

    def step(self) -> None:
        super().step()
        for worker in self.workers:
            if worker.session is not None and worker.session.ended is not None:
                worker.pump()  # it hears of that at once

    def finish(self) -> None:
        until = self.world.now + 60
        while self.world.misled and self.world.now < until:
            self.wait()
            while self.world.queue:
                self.step()
        assert not self.world.misled
        super().finish()


class Administered(Model):
    """A run in which others change what the group is about: what is left is handled all the same."""

    def __init__(self, seed: int, ordering: int) -> None:
        super().__init__(seed, ordering)
        if self.draw.random() < 0.5:
            self.world.machine.limits = StateLimits(step_rows=2)  # deletions take several steps

    def turn(self) -> None:
        pick = self.draw.random()
        for limit, act in ((0.03, self.trim), (0.06, self.redefine), (0.07, self.topic), (0.10, self.delete)):
            if pick < limit:
                act()
                self.check_busy()
                break
        super().turn()

    def trim(self) -> None:
        n = self.draw.randrange(PARTITIONS)
        self.world.trim("t", n, self.draw.randint(0, self.world.end("t", n)))

    def redefine(self) -> None:
        wanted = bus_pb2.GroupDefinition()
        wanted.CopyFrom(self.definition)
        wanted.max_unacked = self.draw.choice([1, 5, 50_000])
        wanted.max_retrying = self.draw.choice([1, 2, 4_096])
        if self.draw.random() < 0.3:
            wanted.patterns.append("u")
        self.change(put_group=log_pb2.PutGroupOp(group=GROUP, definition=wanted))

    def topic(self) -> None:
        if "u" in self.world.topics:
            self.world.delete("u")
            del self.world.topics["u"]
            self.world.values = {
                place: value for place, value in self.world.values.items() if place[0] != "u"
            }
        else:
            self.world.create("u")
            self.world.publish("u", 0, b"a", b"")

    def delete(self) -> None:
        self.change(delete_group=log_pb2.DeleteGroupOp(group=GROUP))

    def change(self, **op: Any) -> None:
        (result,) = self.world.apply(encode_op(log_pb2.Op(**op)))
        if not result.HasField("error"):
            self.world.leader.changed([AnyRows(GROUP)], self.world.index)

    def check_handed(self, worker: Worker, place: Place, key: bytes, attempts: int) -> None:
        """It may belong to another group of the name."""

    def confirmed(self, what: str, place: Place) -> None:
        """It may have been undone."""

    def check_rows(self) -> None:
        """Anything may be settled, by retention."""

    def finish(self) -> None:
        self.change(put_group=log_pb2.PutGroupOp(group=GROUP, definition=self.definition))
        super().finish()


@pytest.mark.parametrize("ordering", [PARTITION, KEY, NONE])
@settings(max_examples=60, deadline=None)
@given(seed=st.integers(0, 1 << 40))
@example(seed=4619)  # An owner that returned got records before its assignment.
def test_random_runs_with_group_changes_keep_the_invariants(ordering: int, seed: int) -> None:
    model = Administered(seed, ordering)
    for _ in range(model.draw.randint(20, 250)):
        model.turn()
    model.finish()


@pytest.mark.parametrize("ordering", [PARTITION, KEY, NONE])
@settings(max_examples=30, deadline=None)
@given(seed=st.integers(0, 1 << 40))
def test_random_runs_with_a_mistaken_leader_keep_the_invariants(ordering: int, seed: int) -> None:
    model = Misled(seed, ordering)
    for _ in range(model.draw.randint(20, 250)):
        model.turn()
    model.finish()


@pytest.mark.parametrize("ordering", [PARTITION, KEY, NONE])
@settings(max_examples=60, deadline=None)
@given(seed=st.integers(0, 1 << 40))
def test_random_runs_with_seeks_keep_the_invariants(ordering: int, seed: int) -> None:
    model = Sought(seed, ordering)
    for _ in range(model.draw.randint(20, 250)):
        model.turn()
    model.finish()


@pytest.mark.parametrize("ordering", [PARTITION, KEY, NONE])
@settings(max_examples=60, deadline=None)
@given(seed=st.integers(0, 1 << 40))
def test_random_runs_keep_the_invariants(ordering: int, seed: int) -> None:
    model = Model(seed, ordering)
    for _ in range(model.draw.randint(20, 250)):
        model.turn()
    model.finish()


def test_random_runs_include_retries_dead_letters_and_losses() -> None:
    """Runs in which nothing happens prove nothing."""
    seen: Counter[str] = Counter()
    for seed in range(40):
        model = Model(seed, KEY)
        for _ in range(200):
            model.turn()
            for n in range(PARTITIONS):
                seen.update(row.state.name for row in model.world.retries("t", n).values())
        model.finish()
        seen["letters"] += len(model.letters())
        seen["fences"] += sum(
            1 for op in model.world.proposed if op.WhichOneof("op") == "settle" and not op.settle.flows
        )
        seen["kept"] += model.kept
        seen["reshapes"] += len(model.world.reshapes())
        seen["losses"] += sum(
            1
            for op in model.world.proposed
            for flow in op.settle.flows
            for item in flow.retries
            if item.cause == log_pb2.RETRY_CAUSE_LOST
        )
        seen["expired"] += sum(
            1
            for op in model.world.proposed
            for flow in op.settle.flows
            for item in flow.retries
            if item.cause == log_pb2.RETRY_CAUSE_EXPIRED
        )
    for what in (
        "letters",
        "fences",
        "reshapes",
        "losses",
        "expired",
        State.WAITING.name,
        State.SUSPECT.name,
    ):
        assert seen[what], (what, seen)
