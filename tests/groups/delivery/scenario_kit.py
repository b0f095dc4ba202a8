"""Runs a scenario: a text in which commands drive a consumer group, with the output below each.

Lines that begin with ``#`` are comments. Every other line at the margin is a command. The indented lines
below it are its output: what members are told and sent, and what the log holds.

======================================= ===================================================================
``topic orders 2``                      create a topic with two partitions
``group orders ordering=key``           set what members ask for when they join: topics, and options of
                                        ``GroupDefinition`` and ``Retry``
``join alice credits=1``                start a member; options are fields of ``SubscribeStart``
``join alice plain``                    start a member that names topics and defines no group
``leave alice``                         stop a member in good order
``disconnect alice``                    break a member's connection
``reconnect alice``                     connect it again; it names the records that it still works on
``silence alice``                       stop its heartbeats for good
``publish orders/0 3``                  append three records to a partition
``publish orders/0 red blue``           append a record for each key
``ack alice orders/0: 0 1``             acknowledge records; ``ack alice``: all that it has
``nack alice orders/0: 0 "no stock"``   report a failure; the record is tried again
``reject alice orders/0: 0 "not JSON"`` report a failure that no other attempt can cure
``transact alice orders/0: 0 1 bills``  consume records and append one to another topic, atomically
``seek orders/0 1``                     move the group's position
``advance 10``                          let ten seconds pass, in which members send heartbeats
``lose leader``                         elect another leader; connected members reconnect
``log``                                 show what the log holds
======================================= ===================================================================

After each command 10 ms pass, in which acknowledgements reach the log. All time is virtual.
"""

from __future__ import annotations

import shlex
from collections.abc import Iterable, Iterator
from itertools import count, groupby
from pathlib import Path
from typing import Any

from holdfast.client.model.groups import GroupDefinition, to_definition
from holdfast.client.model.retry import Retry
from holdfast.cluster.delivery.fetching.fetched import Fetched
from holdfast.common.offset_runs import ranges_of
from holdfast.errors import HoldfastError
from holdfast.storage import partitions
from holdfast.storage.retries import RetryRow, State
from holdfast.v1 import bus_pb2
from tests.support.claims_kit import commit, consumed
from tests.support.live_kit import Client, Place, World


def play(path: Path) -> str:
    """Run a scenario.

    Returns:
        Its text, with the output that its commands have now.

    Raises:
        ValueError: a command is wrong; the message names file and line.
    """
    scenario, lines = Scenario(), list[str]()
    for number, line in enumerate(path.read_text().splitlines(), 1):
        if line.startswith(" "):
            continue
        lines.append(line)
        if line and not line.startswith("#"):
            try:
                lines += [f"    {each}" for each in scenario.run(line)]
            except Exception as error:
                raise ValueError(f"{path}:{number}: {line}: {error!r}") from error
    return "\n".join(lines) + "\n"


class Member(Client):
    """A member that writes down what it is told and sent."""

    def __init__(self, output: list[str], world: World, name: str, **start: Any) -> None:
        self.output = output
        self.silent = False
        super().__init__(world, name, **start)

    def write(self, text: str) -> None:
        self.output.append(f"{self.member} <- {text}")

    def pump(self) -> bool:
        before = self.error
        some = super().pump()
        if self.error is not None and self.error is not before:
            self.write(f"disconnected: {self.error.reason}")
        return some

    def _hear(self, message: bus_pb2.SubscribeResponse) -> None:
        names = {p.slot: f"{p.topic}/{p.partition}" for a in self.assignments for p in a.partitions}
        for held in message.welcome.kept:
            offsets = [at for first, end in ranges_of(held.base, held.runs) for at in range(first, end)]
            self.write(f"keeps {held.topic}/{held.partition}: {listed(offsets)}")
        if message.HasField("assignment"):
            assigned = sorted(f"{p.topic}/{p.partition}" for p in message.assignment.partitions)
            self.write(f"assigned {listed(assigned) or 'nothing'}")
        if message.HasField("revoking"):
            asked = listed(names[slot] for slot in message.revoking.slots)
            if message.revoking.is_recall:
                self.write(f"asked for the waiting records of {asked}")
            else:
                self.write(f"asked to give up {asked} within {message.revoking.within_ms // 1_000} s")
        for part in message.committed.offsets:
            self.write(f"committed {part.topic}/{part.partition} below {part.offset}")
        for refusal in message.settled.refusals:
            offsets = list(range(refusal.first_offset, refusal.last_offset + 1))
            self.write(f"refused {names[refusal.slot]}: {listed(offsets)} ({refusal.error.reason})")
        if message.HasField("paused"):
            pause = message.paused
            self.write(f"{'paused' if pause.paused else 'resumed'} {pause.topic}/{pause.partition}")
        super()._hear(message)

    def _take(self, fetched: Fetched) -> None:
        first = len(self.seen)
        super()._take(fetched)
        for (topic, partition), places in groupby(self.seen[first:], key=lambda place: place[:2]):
            self.write(f"{topic}/{partition}: {listed(map(self._describe, places))}")

    def _describe(self, place: Place) -> str:
        record = self.handed[place]
        key = f"={record.key.decode()}" if record.key else ""
        return f"{place[2]}{key}" + (f" (attempt {record.attempts + 1})" if record.attempts else "")


class Scenario:
    """A group and its members."""

    def __init__(self) -> None:
        self.output: list[str] = []
        self.world = World({})
        self.members: dict[str, Member] = {}
        self.group = GroupDefinition()
        self.transactions = count(1)

    def run(self, line: str) -> list[str]:
        """Run a command and give its output."""
        self.output.clear()
        world, members = self.world, self.members
        match shlex.split(line):
            case ["topic", name, number]:
                world.create(name, int(number))
            case ["group", *words]:
                topics, options = parsed(words)
                retry = {name: options.pop(name) for name in ("attempts", "initial") if name in options}
                self.group = GroupDefinition(topics=topics, retry=Retry(jitter=0, **retry), **options)
            case ["join", name, "plain"]:
                members[name] = Member(self.output, world, name, plain=True, topics=self.group.topics)
            case ["join", name, *words]:
                _, start = parsed(words)
                members[name] = Member(
                    self.output, world, name, definition=to_definition(self.group), **start
                )
            case ["leave", name]:
                members[name].disconnect(orderly=True)
            case ["disconnect", name]:
                members[name].disconnect()
            case ["reconnect", name]:
                members[name].connect(members[name].handed)
            case ["silence", name]:
                members[name].silent = True
            case ["publish", partition, *keys]:
                if keys[0].isdigit():
                    keys = [""] * int(keys[0])
                topic, number = partition.split("/")
                world.publish(topic, int(number), *(key.encode() for key in keys))
            case ["ack", name]:
                members[name].ack(*list(members[name].handed))
            case ["ack", name, partition, *offsets]:
                members[name].ack(*places(partition, *offsets))
            case ["nack" | "reject" as verb, name, partition, offset, error]:
                kind = bus_pb2.NACK_KIND_REJECT if verb == "reject" else bus_pb2.NACK_KIND_RETRY
                self._nack(members[name], places(partition, offset)[0], kind, error)
            case ["transact", name, partition, *offsets, topic]:
                self._transact(members[name], places(partition, *offsets), topic)
            case ["seek", partition, offset]:
                world.seek(*places(partition, offset)[0])
            case ["advance", seconds]:
                for _ in range(int(seconds)):
                    for member in members.values():
                        if member.session is not None and not member.silent:
                            member.beat()
                    world.advance(1)
            case ["lose", "leader"]:
                connected = [member for member in members.values() if member.session is not None]
                world.lead()
                for member in connected:
                    member.connect(member.handed)
            case ["log"]:
                for each, count_of in world.counts.items():
                    for at in range(count_of):
                        self.output += self._stored(each, at)
            case _:
                raise ValueError("there is no such command, or its arguments are wrong")
        world.advance(0.01)
        return self.output

    def _nack(self, member: Member, failed: Place, kind: int, error: str) -> None:
        member.nack(failed, kind, error=error)
        if self.group.ordering in (None, "partition"):
            # The broker takes back what follows, and sends it again behind the failed record.
            for place in [each for each in member.handed if each[:2] == failed[:2] and each > failed]:
                del member.handed[place]

    def _transact(self, member: Member, consumes: list[Place], topic: str) -> None:
        try:
            claim = self.world.leader.claim(consumed(member, *consumes))
            error = commit(self.world, claim, next(self.transactions), topic)
            self.world.leader.decided(claim, error, self.world.index)
            if error is not None:
                raise error
        except HoldfastError as refusal:
            member.write(f"transaction refused ({refusal.reason})")
        else:
            member.write("transaction committed")
            for place in consumes:
                del member.handed[place]

    def _stored(self, topic: str, partition: int) -> Iterator[str]:
        """Describe the records of a partition."""
        world, name = self.world, f"{topic}/{partition}"
        state = world.read(lambda reader: partitions.read_state(reader, world.topics[topic], partition))
        offsets = range(state.next_offset if state else 0)
        if topic not in self.group.topics:
            letters = world.letters(topic)
            for at in offsets:
                death = letters[at].death
                errors = ", ".join(text for _, text in death.errors)
                origin = f" was {death.topic}/{death.partition}: {death.offset} ({errors})"
                yield f"{name}: {at}{origin if death.group else ''}"
        elif offsets:
            settled = world.settled(topic, partition)
            parts = {"settled": settled, "open": set(offsets) - settled}
            yield f"{name}: " + ", ".join(f"{what} {listed(sorted(at))}" for what, at in parts.items() if at)
            for at, row in world.retries(topic, partition).items():
                yield f"{name}: {at} {self._fate(row)}"

    def _fate(self, row: RetryRow) -> str:
        errors = ", ".join(text for _, text in row.errors)
        pause = (row.due_us - self.world.wall_us) / 1e6
        due = f"due in {pause:.1f} s" if pause > 0 else "due"
        fates = {State.SUSPECT: "sent alone", State.PARKED_FOR_GOOD: "parked"}
        return f"failed ({errors}), {fates.get(row.state, due)}"


def parsed(words: Iterable[str]) -> tuple[list[str], dict[str, Any]]:
    """Tell plain words from options ``name=value``."""
    pairs = [word.split("=") for word in words]
    options = {pair[0]: int(pair[1]) if pair[1].isdigit() else pair[1] for pair in pairs if len(pair) == 2}
    return [pair[0] for pair in pairs if len(pair) == 1], options


def places(partition: str, *offsets: str) -> list[Place]:
    """Parse ``orders/0: 1 2``."""
    topic, number = partition.removesuffix(":").split("/")
    return [(topic, int(number), int(offset)) for offset in offsets]


def listed(items: Iterable[object]) -> str:
    return " ".join(map(str, items))
