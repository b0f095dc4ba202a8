"""Random log entries that follow one another: most operations have a chance, many are refused."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from random import Random
from typing import Any

from google.protobuf.descriptor import FieldDescriptor
from google.protobuf.message import Message

from holdfast.cluster.commands import decode_entry, encode_entry, encode_op
from holdfast.cluster.state import later_fields
from holdfast.errors import StorageError
from holdfast.records import encode_batch
from holdfast.storage import flows, group_members, groups, partitions, producers, topics
from holdfast.storage.port import Reader
from holdfast.v1 import bus_pb2, log_pb2, topics_pb2

from .settle_kit import runs_of

_TOPICS = ("a", "b", "c", "dead", "no/topic")
_GROUPS = ("g", "h", "k", "_dead/dead", "no group")
_MEMBERS = ("m1", "m2", "m3", "m 4")
_CAUSES = (*log_pb2.RetryCause.values(), 77)
_HOUR_US = 3_600_000_000
_UNKNOWN_FIELDS = (b"\xfa\x06\x02ab", b"\xf0\x07\x05")  # 111: bytes, 126: a number

_Op = tuple[log_pb2.Op, list[bytes]]


class RandomLog:
    """Draws entries that suit the state they are to be applied to.

    Args:
        reader: the state after the entries drawn so far.
    """

    #: The operations that are drawn, by their names in log.proto, and how often.
    KINDS: Mapping[str, int] = {
        "append": 8,
        "settle": 6,
        "transact": 5,
        "reshape": 4,
        "put_group": 4,
        "create_topic": 3,
        "update_topic": 1,
        "delete_topic": 1,
        "commit_offsets": 1,
        "trim": 1,
        "expire_producers": 1,
        "expire_marks": 1,
        "seek_group": 1,
        "delete_group": 1,
        "sweep": 1,
        "restore": 1,
    }

    def __init__(self, rng: Random, reader: Callable[[], Reader]) -> None:
        self._rng = rng
        self._reader = reader
        self._time_us = 1_700_000_000_000_000

    def entry(self) -> bytes:
        """The next entry."""
        rng = self._rng
        # Clocks of leaders differ: a stamp may go back.
        self._time_us += _HOUR_US if self._is_odd() else rng.choice((-1000, 0, 1000, 50_000, 2_000_000))
        kinds = rng.choices(list(self.KINDS), list(self.KINDS.values()), k=rng.choice((1, 1, 1, 2, 4)))
        ops = [self._framed(*getattr(self, f"_{kind}")()) for kind in kinds]
        entry = encode_entry(self._time_us, ops)
        return self._flip(entry) if rng.random() < 0.01 else entry

    def _flip(self, entry: bytes) -> bytes:
        """Change one bit. Whatever comes of it: every replica has the same bytes."""
        at = self._rng.randrange(len(entry))
        flipped = entry[:at] + bytes((entry[at] ^ 1 << self._rng.randrange(8),)) + entry[at + 1 :]
        try:
            decode_entry(flipped)
        except StorageError as error:
            if error.__cause__ is not None:
                # Protobuf refuses the content of a field, which older releases may not know, and then skip.
                return entry
        return flipped

    def _framed(self, op: log_pb2.Op, batches: list[bytes]) -> bytes:
        if self._rng.random() < 0.2:
            self._add_later(op)
        return encode_op(op, batches)

    def _add_later(self, message: Message) -> None:
        """Set fields that came after the first level, and some that no release knows yet."""
        rng = self._rng
        for field, value in message.ListFields():
            if field.message_type is not None and not field.message_type.GetOptions().map_entry:
                for inner in value if field.is_repeated else (value,):
                    self._add_later(inner)
        for field in message.DESCRIPTOR.fields:
            if field.full_name in later_fields.SINCE and rng.random() < 0.5:
                self._fill(message, field)
        if rng.random() < 0.2:
            message.MergeFromString(rng.choice(_UNKNOWN_FIELDS))

    def _fill(self, message: Message, field: FieldDescriptor) -> None:
        """Give a field of any type some value; one of a choice replaces what was chosen."""
        values = [self._value(field) for _ in range(self._rng.randint(1, 2))]
        if field.message_type is not None and field.message_type.GetOptions().map_entry:
            key, value = map(self._value, field.message_type.fields)
            getattr(message, field.name)[key] = value
        elif field.message_type is not None:
            holder = getattr(message, field.name)
            holder = holder.add() if field.is_repeated else holder
            holder.SetInParent()
            for inner in field.message_type.fields:
                # An operation may hold another one, and so on without end.
                if inner.message_type is not log_pb2.Op.DESCRIPTOR and self._rng.random() < 0.5:
                    self._fill(holder, inner)
        elif field.is_repeated:
            getattr(message, field.name).extend(values)
        else:
            setattr(message, field.name, values[0])

    def _value(self, field: FieldDescriptor) -> Any:
        rng = self._rng
        match field.cpp_type:
            case FieldDescriptor.CPPTYPE_STRING:
                text = rng.choice((*_TOPICS, *_GROUPS, *_MEMBERS))
                return text.encode() if field.type == FieldDescriptor.TYPE_BYTES else text
            case FieldDescriptor.CPPTYPE_BOOL:
                return True
            case FieldDescriptor.CPPTYPE_ENUM:
                return rng.choice([value.number for value in field.enum_type.values])
            case FieldDescriptor.CPPTYPE_MESSAGE:
                return None
            case _:
                return rng.randint(1, 5)

    # -- what is there ------------------------------------------------------------

    def _place(self) -> tuple[int, int, int, int]:
        """Topic id, partition, first and next offset: mostly of one that exists."""
        known = [
            (topic_id, partition, state.start_offset, state.next_offset)
            for topic_id, partition, state in partitions.scan_states(self._reader())
        ]
        if not known or self._is_odd():
            return self._rng.randint(1, 9), self._rng.randint(0, 2), 0, 3
        return self._rng.choice(known)

    def _places(self, most: int) -> list[tuple[int, int, int, int]]:
        found = {place[:2]: place for place in (self._place() for _ in range(self._rng.randint(1, most)))}
        return list(found.values())

    def _is_odd(self) -> bool:
        """Now and then something is asked for that cannot be."""
        return self._rng.random() < 0.04

    def _offset(self, start: int, end: int) -> int:
        return self._rng.choice((end + 1, -1, 0)) if self._is_odd() else self._rng.randint(start, end)

    def _group(self) -> str:
        known = groups.list_groups(self._reader())
        return self._rng.choice(_GROUPS if not known or self._is_odd() else known)

    def _fence(self, group: str, topic_id: int, partition: int) -> int:
        fence = flows.read(self._reader(), group, topic_id, partition).fence
        return fence if not self._is_odd() else self._rng.randint(0, 9)

    # -- topics and records ---------------------------------------------------------

    def _limits(self) -> topics_pb2.TopicLimits:
        rng = self._rng
        return topics_pb2.TopicLimits(
            max_record_bytes=1 << 25 if self._is_odd() else rng.choice((0, 0, 0, 0, 0, 100_000)),
            retention_ms=-1 if self._is_odd() else rng.choice((0, 1000)),
            retention_bytes=-1 if self._is_odd() else rng.choice((0, 100)),
            idempotency_ttl_ms=5 if self._is_odd() else rng.choice((0, 1000, 60_000, 604_800_000)),
            backlog=[
                topics_pb2.BacklogLimit(group=group, max_records=0 if self._is_odd() else 100)
                for group in rng.sample(_GROUPS, rng.choice((0, 0, 1, 2)))
            ],
        )

    def _create_topic(self) -> _Op:
        rng = self._rng
        op = log_pb2.CreateTopicOp(
            name=_TOPICS[-1] if self._is_odd() else rng.choice(_TOPICS[:-1]),
            partitions=2000 if self._is_odd() else rng.randint(0, 3),
            limits=self._limits(),
            if_not_exists=rng.random() < 0.3,
        )
        return log_pb2.Op(create_topic=op), []

    def _update_topic(self) -> _Op:
        op = log_pb2.UpdateTopicOp(name=self._rng.choice(_TOPICS), limits=self._limits())
        return log_pb2.Op(update_topic=op), []

    def _delete_topic(self) -> _Op:
        return log_pb2.Op(delete_topic=log_pb2.DeleteTopicOp(name=self._rng.choice(_TOPICS))), []

    def _batches(self, op: log_pb2.AppendOp, chosen: Sequence[int], *, keyed: bool) -> list[bytes]:
        rng = self._rng
        blobs = []
        for partition in chosen:
            count = rng.randint(1, 4)
            blob = encode_batch([rng.randbytes(rng.choice((1, 5)))] * count)
            times = sorted(rng.randint(-5, 5) * _HOUR_US for _ in range(2))
            batch = op.batches.add(
                partition=partition,
                count=count if rng.random() < 0.98 else 0,
                length=len(blob) if rng.random() < 0.99 else 3,
                min_timestamp_us=times[0],
                max_timestamp_us=times[1],
            )
            if op.producer_id:
                row = producers.read(self._reader(), op.topic_id, partition, op.producer_id)
                fresh = row is None or row.epoch != op.producer_epoch
                batch.base_sequence = 0 if row is None or fresh else row.last_sequence + 1
                if row is not None and row.recent and rng.random() < 0.3:  # a retry
                    batch.base_sequence, batch.count = rng.choice(row.recent)[:2]
                if self._is_odd():
                    batch.base_sequence += rng.randint(1, 3)
            if keyed:
                batch.marks = b"".join(
                    bytes(16) if rng.random() < 0.2 else bytes(15) + bytes((rng.randint(1, 40),))
                    for _ in range(count)
                )
                # The keys with odd numbers are timed.
                op.mark_times += b"".join(bytes(3) + bytes((n % 2 * n,)) for n in batch.marks[15::16])
            blobs.append(blob)
        return blobs

    def _append(self) -> _Op:
        rng = self._rng
        topic_id, partition, _, _ = self._place()
        op = log_pb2.AppendOp(topic_id=topic_id)
        if rng.random() < 0.4:
            op.producer_id, op.producer_epoch = rng.randint(1, 4), rng.choice((0, 0, 0, 1))
        topic = topics.read(self._reader(), topic_id)
        keyed = topic is not None and topic.idempotency_ttl_ms > 0 and not op.producer_id
        others = [rng.randrange(3)] if rng.random() < 0.2 else []
        keyed = (keyed and rng.random() < 0.7) or self._is_odd()
        blobs = self._batches(op, [partition, *others], keyed=keyed)
        return log_pb2.Op(append=op), blobs

    def _trim(self) -> _Op:
        topic_id, partition, start, end = self._place()
        before = self._offset(start, end)
        if before % 7 == 3:
            # Only the trim of an unknown topic is refused, and the comparison needs some refusals.
            topic_id += 1_000
        op = log_pb2.TrimOp(topic_id=topic_id, partition=partition, before_offset=before)
        return log_pb2.Op(trim=op), []

    def _expire_producers(self) -> _Op:
        since = max(self._time_us - self._rng.choice((0, _HOUR_US)), 0)
        op = log_pb2.ExpireProducersOp(idle_since_us=since, limit=self._rng.randint(0, 5))
        return log_pb2.Op(expire_producers=op), []

    def _expire_marks(self) -> _Op:
        return log_pb2.Op(expire_marks=log_pb2.ExpireMarksOp(limit=self._rng.randint(0, 5))), []

    # -- groups --------------------------------------------------------------------------

    def _commit_offsets(self) -> _Op:
        op = log_pb2.CommitOffsetsOp(group=self._group())
        for topic_id, partition, start, end in self._places(3):
            op.offsets.add(
                topic_id=topic_id,
                partition=partition,
                offset=self._offset(start, end),
                fence=self._fence(op.group, topic_id, partition),
            )
        return log_pb2.Op(commit_offsets=op), []

    def _put_group(self) -> _Op:
        rng = self._rng
        wanted = bus_pb2.GroupDefinition(
            topics=rng.sample(("a", "b", "c"), rng.randint(1, 2)),
            patterns=rng.choice(((), (), (), ("b?", "c"))),
            ordering=rng.choice((0, 1, 1, 1, 2, 3)),  # type: ignore[arg-type]
        )
        if self._is_odd():
            wanted.semantics = rng.choice((1, 2, 3, 9))  # type: ignore[assignment]
        if topics.find(self._reader(), "dead") is not None or self._is_odd():
            wanted.dead_letter_topic = rng.choice(("", "dead", "dead"))
        wanted.retry.max_attempts = rng.choice((0, 1, 2))
        if rng.random() < 0.5:
            wanted.retry.jitter_permille = 1001 if self._is_odd() else 500
        op = log_pb2.PutGroupOp(
            group=rng.choice(_GROUPS if self._is_odd() else _GROUPS[:3]),
            definition=wanted,
            create_only=rng.random() < 0.2,
            implicit=rng.random() < 0.3,
        )
        return log_pb2.Op(put_group=op), []

    def _reshape(self) -> _Op:
        rng = self._rng
        group = self._group()
        row = groups.read(self._reader(), group)
        generation = 0 if row is None else row.generation
        present = group_members.ids(self._reader(), group)
        op = log_pb2.ReshapeOp(
            group=group,
            expected=3 if self._is_odd() else generation,
            leave=present[: rng.randint(0, 2)] if rng.random() < 0.4 else [],
            topics_seen=[rng.randint(1, 9) for _ in range(rng.randint(0, 2))],
        )
        for member in rng.sample(_MEMBERS[: 3 + self._is_odd()], rng.randint(0, 2)):
            op.join.add(id=member, name=f"name of {member}", fixed=rng.random() < 0.3, grace_ms=5)
        after = [each for each in present if each not in op.leave] + [each.id for each in op.join]
        if rng.random() < 0.5 and (self._is_ordered(group) or self._is_odd()):
            for topic_id, partition, _, _ in self._places(3):
                op.owners.add(topic_id=topic_id, partition=partition, member=rng.choice(["", *after]))
        for topic_id, partition, start, end in self._places(3):
            op.open.add(topic_id=topic_id, partition=partition, offset=self._offset(start, end))
        return log_pb2.Op(reshape=op), []

    def _is_ordered(self, group: str) -> bool:
        """Whether partitions of the group have owners."""
        row = groups.read(self._reader(), group)
        about = log_pb2.GroupRow.FromString(b"" if row is None else row.definition)
        return about.definition.ordering == bus_pb2.ORDERING_PARTITION

    def _runs(self, flow: log_pb2.FlowSettle, low: int, end: int) -> None:
        if low < end:
            chosen = self._rng.sample(range(low, end), self._rng.randint(1, min(4, end - low)))
            flow.base = self._rng.choice((0, low, min(chosen)))
            flow.runs.extend(runs_of(chosen, flow.base))

    def _flow(self, group: str, place: tuple[int, int, int, int]) -> log_pb2.FlowSettle:
        topic_id, partition, start, end = place
        flow = log_pb2.FlowSettle(
            topic_id=topic_id, partition=partition, fence=self._fence(group, topic_id, partition)
        )
        floor = groups.committed(self._reader(), group, topic_id, partition) or 0
        self._runs(flow, max(start, floor), end + self._is_odd())
        return flow

    def _settle(self) -> _Op:
        rng = self._rng
        op = log_pb2.SettleOp(group=self._group())
        letters = 0
        for place in self._places(3):
            start, end = place[2:]
            flow = self._flow(op.group, place)
            if rng.random() < 0.5:
                flow.ClearField("runs")
            if rng.random() < 0.2:
                flow.floor = self._offset(start, end)
            for offset in range(start, end):
                if rng.random() < 0.3:
                    item = flow.retries.add(
                        offset=offset, cause=rng.choice(_CAUSES[1:-1]), lane=rng.randint(0, 3)
                    )
                    if rng.random() < 0.02:
                        item.cause = rng.choice(_CAUSES)
                    if rng.random() < 0.3:
                        item.delay_ms = rng.choice((0, 10, 1 << 62))
                    if rng.random() < 0.3:
                        item.error = rng.choice(("ValueError: no", "é" * 3000))
                    item.dead = item.cause == log_pb2.RETRY_CAUSE_REJECT and rng.random() < 0.8
                    letters += item.dead
            op.flows.append(flow)
        if not letters or rng.random() < 0.02:
            return log_pb2.Op(settle=op), []
        dead = topics.find(self._reader(), "dead")
        append = op.dead.add(topic_id=9 if dead is None else dead.id)
        append.batches.add(count=letters, length=6)
        return log_pb2.Op(settle=op), [b"letter"]

    def _transact(self) -> _Op:
        rng = self._rng
        op = log_pb2.TransactOp(
            transaction_id=bytes(15 + self._is_odd()) + bytes((rng.randrange(60),)),
            keep_ms=5 if self._is_odd() else rng.choice((1000, 60_000)),
            unleased=rng.random() < 0.3,
        )
        blobs = []
        for topic_id in {place[0]: None for place in self._places(2)}:
            append = op.appends.add(topic_id=topic_id)
            topic = topics.read(self._reader(), topic_id)
            keyed = topic is not None and topic.idempotency_ttl_ms > 0 and rng.random() < 0.5
            blobs += self._batches(append, [0], keyed=keyed)
        for group in {self._group(): None for _ in range(rng.randint(0, 2))}:
            settle = op.consume.add(group=group)
            settle.flows.extend(self._flow(group, place) for place in self._places(2))
        return log_pb2.Op(transact=op), blobs

    def _seek_group(self) -> _Op:
        op = log_pb2.SeekGroupOp(group=self._group())
        for topic_id, partition, start, end in self._places(2):
            op.flows.add(topic_id=topic_id, partition=partition, offset=self._offset(start, end))
        return log_pb2.Op(seek_group=op), []

    def _delete_group(self) -> _Op:
        return log_pb2.Op(delete_group=log_pb2.DeleteGroupOp(group=self._group())), []

    def _sweep(self) -> _Op:
        return log_pb2.Op(sweep=log_pb2.SweepOp(limit=self._rng.randint(0, 5))), []

    def _restore(self) -> _Op:
        op = log_pb2.RestoreOp(group=self._group(), settle=self._rng.random() < 0.3)
        for topic_id, partition, start, end in self._places(2):
            flow = op.flows.add(topic_id=topic_id, partition=partition)
            self._runs(flow, start, end)
        return log_pb2.Op(restore=op), []
