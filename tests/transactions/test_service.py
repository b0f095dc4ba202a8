"""Transact against an engine without consensus."""

from __future__ import annotations

import asyncio
from dataclasses import dataclass, field
from typing import Any

import msgspec
import pytest
from google.rpc import error_details_pb2, status_pb2

from holdfast.cluster.commands import encode_op
from holdfast.cluster.results import Role
from holdfast.cluster.state.limits import StateLimits
from holdfast.errors import (
    AlreadySettledError,
    FencedError,
    HoldfastError,
    LeaseExpiredError,
    OutcomeUnknownError,
)
from holdfast.records import decode_batch, encode_batch, partition_for
from holdfast.rpc.node.events import TransactHandled
from holdfast.rpc.services.publish.transact import TransactService
from holdfast.storage import flows, groups, partitions, topics
from holdfast.storage import quotas as quota_rows
from holdfast.storage.flows import FlowRow
from holdfast.v1 import bus_pb2, log_pb2, quotas_pb2, records_pb2, topics_pb2
from tests.support.rpc_fakes import FakeEngine, make_engine, make_node
from tests.support.waiting import eventually

GROUP = "g"


class Aborted(Exception):
    """A call ended with this status."""

    def __init__(self, reason: str, facts: dict[str, str]) -> None:
        super().__init__(reason)
        self.reason = reason
        self.facts = facts


class Context:
    """As far as the service looks at it."""

    def __init__(self, timeout: float = 10.0) -> None:
        self.timeout = timeout

    def time_remaining(self) -> float:
        return self.timeout

    def invocation_metadata(self) -> tuple[tuple[str, str], ...]:
        return ()

    async def abort(self, code: Any, text: str, details: Any) -> None:
        status = status_pb2.Status.FromString(details[0][1])
        info = error_details_pb2.ErrorInfo()
        status.details[0].Unpack(info)
        raise Aborted(info.reason, dict(info.metadata))


@dataclass
class Claim:
    settle: log_pb2.SettleOp
    term: int = 0
    ends: list[HoldfastError | None] = field(default_factory=list)

    renounced: bool = False

    def stored(self, floors: object) -> None:
        """Ignore the floors, which only a live group needs."""

    def renounce(self) -> None:
        self.renounced = True

    def ended(self, error: HoldfastError | None) -> None:
        self.ends.append(error)


class Sessions:
    """Knows session "s" of group g, slot n for partition n of topic "t"."""

    def __init__(self, topic_id: int) -> None:
        self.topic_id = topic_id
        self.claims: list[Claim] = []
        self.refuse: HoldfastError | None = None

    def claim(self, consumed: bus_pb2.Consumed) -> Claim:
        if self.refuse is not None:
            raise self.refuse
        settle = log_pb2.SettleOp(group=consumed.group)
        for item in consumed.offsets:
            settle.flows.add(topic_id=self.topic_id, partition=item.slot, base=item.base, runs=item.runs)
        self.claims.append(Claim(settle))
        return self.claims[-1]


class Node:
    """The service, topics "t" and "keyed" of four partitions, and group g."""

    def __init__(self, engine: FakeEngine, **limits: int) -> None:
        self.engine = engine
        self.events: list[TransactHandled] = []
        self.shared = shared = make_node(engine, emit=self.events.append)
        shared.state_limits = StateLimits(**limits)
        self.cache, self.leader, self.admission = shared.topics, shared.leader, shared.admission
        self.service = TransactService(shared)
        self.number = 0

    async def do(self, **op: Any) -> log_pb2.OpResult:
        result, _ = await self.engine.bridge.submit(encode_op(log_pb2.Op(**op)), 5)
        return result

    async def start(self) -> Node:
        for name, ttl in (("t", 0), ("keyed", 60_000)):
            limits = topics_pb2.TopicLimits(idempotency_ttl_ms=ttl)
            await self.do(create_topic=log_pb2.CreateTopicOp(name=name, partitions=4, limits=limits))
        self.topic_id = self.row("t").id
        await self.transact(appends=[plain("t", *[record(b"%d" % n, b"k") for n in range(8)])])
        self.partition = partition_for(b"k", 4)
        offset = log_pb2.GroupOffset(topic_id=self.topic_id, partition=0, offset=0)
        await self.do(commit_offsets=log_pb2.CommitOffsetsOp(group=GROUP, offsets=[offset]))
        return self

    def row(self, name: str) -> topics.TopicRow:
        with self.engine.store.read() as reader:
            row = topics.find(reader, name)
        assert row is not None
        return row

    async def transact(self, **request: Any) -> bus_pb2.TransactResponse:
        if "transaction_id" not in request:
            self.number += 1
            request["transaction_id"] = self.number.to_bytes(16, "big")
        raw = bus_pb2.TransactRequest(**request).SerializeToString()
        return bus_pb2.TransactResponse.FromString(await self.service.transact(raw, Context()))  # type: ignore[arg-type]

    async def refused(self, **request: Any) -> tuple[str, dict[str, str]]:
        before = self.engine.index
        with pytest.raises(Aborted) as caught:
            await self.transact(**request)
        self.proposed = self.engine.index - before
        return caught.value.reason, caught.value.facts

    def values(self, topic: str, partition: int) -> list[bytes]:
        found: list[bytes] = []
        with self.engine.store.read() as reader:
            for row in partitions.index_scan(reader, self.row(topic).id, partition, 0):
                found += decode_batch(partitions.read_batch(reader, row)).values
        return found

    def floor(self, partition: int) -> int:
        with self.engine.store.read() as reader:
            return groups.committed(reader, GROUP, self.topic_id, partition) or 0


def record(value: bytes, key: bytes = b"", time_us: int = 5) -> records_pb2.Record:
    return records_pb2.Record(value=value, key=key, timestamp_us=time_us)


def plain(topic: str, *records: records_pb2.Record, keys: list[bytes] | None = None) -> bus_pb2.TopicRecords:
    return bus_pb2.TopicRecords(topic=topic, records=records, idempotency_keys=keys)


def places(*offsets: int, partition: int, fence: int = 0, topic: str = "t") -> bus_pb2.Consumed:
    consumed = bus_pb2.Consumed(group=GROUP)
    runs: list[int] = []
    at = offsets[0]
    for offset in offsets:
        runs += (offset - at, 1)
        at = offset + 1
    consumed.places.add(topic=topic, partition=partition, fence=fence, base=offsets[0], runs=runs)
    return consumed


def session(*offsets: int, slot: int, name: str = "s") -> bus_pb2.Consumed:
    consumed = bus_pb2.Consumed(group=GROUP, session=name)
    consumed.offsets.add(slot=slot, lease=1, base=offsets[0], runs=[0, len(offsets)])
    return consumed


@pytest.fixture
async def node() -> Any:
    made = await Node(make_engine()).start()
    yield made
    await made.leader.close()
    made.engine.bridge.close()


async def test_records_go_where_a_publish_would_put_them(node: Node) -> None:
    batch = encode_batch([b"x", b"y"], timestamps_us=7)
    answer = await node.transact(
        appends=[
            plain("t", record(b"a", b"k"), record(b"b"), record(b"c", b"k"), record(b"d")),
            bus_pb2.TopicRecords(topic="keyed", batches=[bus_pb2.PartitionBatch(partition=3, batch=batch)]),
        ]
    )
    first, second = answer.appends
    assert [item.topic for item in answer.appends] == ["t", "keyed"]
    keyed = node.partition
    where = [(p.partition, p.offset) for p in first.positions]
    assert where[0] == (keyed, 8)
    assert where[1][0] == where[3][0], "those without a key stay together"
    assert where[2] == (keyed, where[0][1] + 1 + (where[1][0] == keyed))
    assert [(a.partition, a.base_offset, a.count) for a in second.acks] == [(3, 0, 2)]
    assert not second.positions, "whoever made the batch knows"
    assert node.values("keyed", 3) == [b"x", b"y"]
    assert not answer.repeated_call


async def test_consumption_by_place_is_all_or_nothing(node: Node) -> None:
    await node.transact(
        appends=[plain("keyed", record(b"out", b"z"))], consume=[places(0, 1, 3, partition=node.partition)]
    )
    assert node.floor(node.partition) == 2
    assert node.values("keyed", partition_for(b"z", 4)) == [b"out"]
    reason, facts = await node.refused(
        appends=[plain("keyed", record(b"twice", b"z"))], consume=[places(2, 3, partition=node.partition)]
    )
    assert reason == "ALREADY_SETTLED"
    assert facts == {"group": GROUP, "topic": "t", "partition": str(node.partition), "offset": "3"}
    assert node.values("keyed", partition_for(b"z", 4)) == [b"out"]
    assert node.floor(node.partition) == 2
    await node.transact(consume=[places(2, partition=node.partition)])
    assert node.floor(node.partition) == 4
    assert [event.reason for event in node.events] == ["", "", "ALREADY_SETTLED", ""]


async def test_a_repeated_transaction_gets_the_first_answer(node: Node) -> None:
    request: dict[str, Any] = {
        "transaction_id": b"r" * 16,
        "appends": [plain("t", record(b"a"), record(b"b", b"k"), record(b"c"))],
        "consume": [places(0, partition=node.partition)],
    }
    first = await node.transact(**request)
    for _ in range(5):  # round after round records without a key would go elsewhere
        await node.transact(appends=[plain("t", record(b"other"))])
        again = await node.transact(**request)
        assert again.repeated_call
        assert again.appends == first.appends
    stored = [node.values("t", partition) for partition in range(4)]
    assert sum(values.count(b"a") for values in stored) == 1


async def test_owned_partitions_need_their_fence(node: Node) -> None:
    writer = node.engine.store.writer()
    flows.write(writer, GROUP, node.topic_id, node.partition, FlowRow(fence=9, owner="m"))
    node.engine.store.commit()
    reason, facts = await node.refused(consume=[places(0, partition=node.partition)])
    assert (reason, facts["partition"]) == ("FENCED", str(node.partition))
    assert (await node.refused(consume=[places(0, partition=node.partition, fence=8)]))[0] == "FENCED"
    await node.transact(consume=[places(0, partition=node.partition, fence=9)])
    assert node.floor(node.partition) == 1


async def test_a_seek_fences_a_transaction_in_flight(node: Node) -> None:
    """The flow has no owner, but its fence moves between the check and the log entry."""
    writer = node.engine.store.writer()
    flows.write(writer, GROUP, node.topic_id, node.partition, FlowRow(fence=9))
    node.engine.store.commit()
    node.engine.hold = True
    task = asyncio.create_task(node.refused(consume=[places(0, partition=node.partition)]))
    await eventually(lambda: node.engine.held, interval=0)
    flows.write(writer, GROUP, node.topic_id, node.partition, FlowRow(fence=10))
    node.engine.release()
    assert (await task)[0] == "FENCED"


async def test_a_claim_is_checked_with_its_session_and_gets_the_outcome(node: Node) -> None:
    assert (await node.refused(consume=[session(0, slot=node.partition)]))[0] == "NOT_DELIVERED"
    node.shared.groups = sessions = Sessions(node.topic_id)
    await node.transact(appends=[plain("t", record(b"out"))], consume=[session(0, 1, slot=node.partition)])
    assert node.floor(node.partition) == 2
    assert [claim.ends for claim in sessions.claims] == [[None]]
    await node.refused(consume=[session(1, slot=node.partition)])
    (told,) = sessions.claims[1].ends
    assert told is not None
    assert told.reason == "ALREADY_SETTLED"
    node.engine.fail = OutcomeUnknownError("who knows")
    await node.refused(consume=[session(2, slot=node.partition)])
    assert isinstance(sessions.claims[2].ends[0], OutcomeUnknownError)
    node.engine.fail = None
    await node.refused(appends=[plain("t")], consume=[session(2, slot=node.partition)])
    assert sessions.claims[3].ends[0] is not None, "a claim ends also when the records are refused"
    sessions.refuse = LeaseExpiredError("gone")
    assert (await node.refused(consume=[session(2, slot=node.partition)]))[0] == "LEASE_EXPIRED"


async def test_a_repeat_is_answered_when_a_topic_is_gone_by_then(node: Node) -> None:
    request = {
        "transaction_id": b"r" * 16,
        "appends": [plain("t", record(b"a")), plain("keyed", record(b"b"))],
    }
    first = await node.transact(**request)
    await node.do(delete_topic=log_pb2.DeleteTopicOp(name="keyed"))
    again = await node.transact(**request)
    assert again.repeated_call
    assert [(done.topic, done.acks) for done in again.appends] == [
        (done.topic, done.acks) for done in first.appends
    ]
    assert (await node.refused(**request | {"transaction_id": b"n" * 16}))[0] == "UNKNOWN_TOPIC"


async def test_a_repeated_transaction_renounces_its_new_claim(node: Node) -> None:
    """The first call settled the record, and a seek has made it unsettled again."""
    node.shared.groups = sessions = Sessions(node.topic_id)
    request = {"transaction_id": b"r" * 16, "consume": [session(0, slot=node.partition)]}
    await node.transact(**request)
    assert (await node.transact(**request)).repeated_call
    first, again = sessions.claims
    assert (first.ends, first.renounced) == ([None], False)
    assert isinstance(again.ends[0], AlreadySettledError)
    assert again.renounced


async def test_a_cancelled_call_ends_its_claim_with_an_unknown_outcome(node: Node) -> None:
    node.shared.groups = sessions = Sessions(node.topic_id)
    node.engine.hold = True
    task = asyncio.create_task(node.transact(consume=[session(0, slot=node.partition)]))
    await eventually(lambda: node.engine.held, interval=0)
    task.cancel()
    with pytest.raises(asyncio.CancelledError):
        await task
    assert isinstance(sessions.claims[0].ends[0], OutcomeUnknownError)
    assert node.admission.calls == 0
    node.engine.release()


async def test_a_repeat_gets_the_first_answer_although_its_session_is_gone(node: Node) -> None:
    """The answer was lost with the leader: its sessions are not known to the next one."""
    node.shared.groups = sessions = Sessions(node.topic_id)
    request: dict[str, Any] = {
        "transaction_id": b"r" * 16,
        "appends": [plain("t", record(b"a"))],
        "consume": [session(0, slot=node.partition)],
    }
    first = await node.transact(**request)
    sessions.refuse = FencedError("somebody else's")
    again = await node.transact(**request)
    assert again.repeated_call
    assert again.appends == first.appends
    request["transaction_id"] = b"s" * 16
    assert (await node.refused(**request))[0] == "FENCED"


async def test_a_repeat_waits_for_an_abandoned_transaction_to_be_decided(node: Node) -> None:
    """The forwarding broker is gone, and the entry is in the log of a leader that cannot commit yet."""
    node.shared.groups = sessions = Sessions(node.topic_id)
    request: dict[str, Any] = {
        "transaction_id": b"r" * 16,
        "appends": [plain("t", record(b"a"))],
        "consume": [session(0, slot=node.partition)],
    }
    node.engine.hold = True
    first = asyncio.create_task(node.transact(**request))
    await eventually(lambda: node.engine.held, interval=0)
    first.cancel()
    with pytest.raises(asyncio.CancelledError):
        await first
    sessions.refuse = LeaseExpiredError("a transaction has it")
    again = asyncio.create_task(node.transact(**request))
    while node.engine.held < 2:
        await asyncio.sleep(0)
        assert not again.done()
    node.engine.release()
    assert (await again).repeated_call
    assert node.floor(node.partition) == 1


async def test_a_repeat_of_a_transaction_in_flight_gets_an_unknown_outcome(node: Node) -> None:
    node.shared.groups = sessions = Sessions(node.topic_id)
    request: dict[str, Any] = {"transaction_id": b"r" * 16, "consume": [session(0, slot=node.partition)]}
    node.engine.hold = True
    first = asyncio.create_task(node.transact(**request))
    await eventually(lambda: node.engine.held, interval=0)
    sessions.refuse = LeaseExpiredError("a transaction has it")
    assert (await node.refused(**request))[0] == "OUTCOME_UNKNOWN"
    node.engine.hold = False
    node.engine.release()
    assert not (await first).repeated_call
    assert (await node.transact(**request)).repeated_call


async def test_known_keys_are_left_out_and_the_rest_is_done(node: Node) -> None:
    before = await node.transact(
        appends=[plain("keyed", record(b"1", b"a"), record(b"2", b"b"), keys=[b"x1", b"x2"])]
    )
    one, two = before.appends[0].positions
    request: dict[str, Any] = {
        "transaction_id": b"r" * 16,
        "appends": [
            plain("t", record(b"out", b"k")),
            plain("keyed", record(b"3", b"a"), record(b"2", b"b"), record(b"4"), keys=[b"x3", b"x2", b""]),
        ],
        "consume": [places(0, partition=node.partition)],
    }
    answer = await node.transact(**request)
    plain_place, (third, second, fourth) = answer.appends[0].positions[0], answer.appends[1].positions
    assert not plain_place.duplicate
    assert (third.duplicate, second.duplicate, fourth.duplicate) == (False, True, False)
    assert (second.partition, second.offset) == (two.partition, two.offset)
    assert (third.partition, third.offset) > (one.partition, one.offset)
    assert node.floor(node.partition) == 1
    stored = [value for partition in range(4) for value in node.values("keyed", partition)]
    assert sorted(stored) == [b"1", b"2", b"3", b"4"]
    again = await node.transact(**request)
    assert again.repeated_call
    assert again.appends == answer.appends, "also what was a repeat at the first call is one again"


async def test_a_transaction_with_only_duplicate_keys_stores_nothing(node: Node) -> None:
    await node.transact(appends=[plain("keyed", record(b"1", b"a"), keys=[b"x1"])])
    before = node.engine.index
    answer = await node.transact(appends=[plain("keyed", record(b"1", b"a"), keys=[b"x1"])])
    assert answer.appends[0].positions[0].duplicate
    assert node.engine.index == before + 1, "the one that was refused"


async def test_a_transaction_over_a_size_limit_is_refused_before_it_is_proposed(node: Node) -> None:
    node.service._state = StateLimits(max_transaction_bytes=1000, max_batches_per_append=2, max_settle_runs=3)
    reason, facts = await node.refused(appends=[plain("t", record(b"x" * 1001))])
    assert (reason, facts["limit"]) == ("TRANSACTION_TOO_LARGE", "1000")
    assert int(facts["size"]) > 1000
    three = [bus_pb2.PartitionBatch(partition=n, batch=encode_batch([b"v"])) for n in range(3)]
    reason, facts = await node.refused(appends=[bus_pb2.TopicRecords(topic="t", batches=three)])
    assert (reason, facts) == ("TRANSACTION_TOO_LARGE", {"size": "3", "limit": "2"})
    reason, facts = await node.refused(consume=[places(0, 2, 4, 6, partition=node.partition)])
    assert (reason, facts) == ("TRANSACTION_TOO_LARGE", {"size": "4", "limit": "3"})
    assert node.proposed == 0
    await node.transact(consume=[places(0, 2, 4, partition=node.partition)])


async def test_an_oversized_append_is_refused_as_a_too_large_transaction(node: Node) -> None:
    """A publish request has the same limit, but the error must name the transaction."""
    records = [record(b"x" * (1 << 20 >> 1)) for _ in range(33)]
    reason, facts = await node.refused(appends=[plain("t", *records)])
    assert (reason, facts["limit"]) == ("TRANSACTION_TOO_LARGE", str(16 << 20))


BAD: list[tuple[dict[str, Any], str, str]] = [
    (
        {"transaction_id": b"short", "appends": [plain("t", record(b"v"))]},
        "INVALID_ARGUMENT",
        "transaction_id",
    ),
    ({}, "INVALID_ARGUMENT", "appends"),
    (
        {"appends": [plain("t", record(b"v")), plain("t", record(b"w"))]},
        "INVALID_ARGUMENT",
        "appends",
    ),
    ({"appends": [plain("t")]}, "INVALID_ARGUMENT", "records"),
    ({"appends": [plain("none", record(b"v"))]}, "UNKNOWN_TOPIC", "topic"),
    ({"appends": [plain("t", record(b"v"), keys=[b"k"])]}, "FAILED_PRECONDITION", "idempotency_keys"),
    ({"appends": [plain("keyed", record(b"v"), keys=[b"k", b"l"])]}, "INVALID_ARGUMENT", "idempotency_keys"),
    ({"consume": [bus_pb2.Consumed(group=GROUP)]}, "INVALID_ARGUMENT", "consume.places"),
    ({"consume": [bus_pb2.Consumed(group=GROUP, session="s")]}, "INVALID_ARGUMENT", "consume.offsets"),
    ({"consume": [session(0, slot=1, name="")]}, "INVALID_ARGUMENT", "consume.session"),
    (
        {"consume": [bus_pb2.Consumed(group="_dead/t", places=places(0, partition=0).places)]},
        "INVALID_ARGUMENT",
        "consume.group",
    ),
    ({"consume": [places(0, partition=0, topic="none")]}, "UNKNOWN_TOPIC", "topic"),
]


@pytest.mark.parametrize(("request_", "reason", "field_"), BAD)
async def test_bad_input(node: Node, request_: dict[str, Any], reason: str, field_: str) -> None:
    found, facts = await node.refused(**request_)
    assert (found, facts.get("field")) == (reason, field_)
    assert node.proposed == 0


async def test_the_state_machine_refuses_unknown_groups_partitions_and_offsets(node: Node) -> None:
    nobody = places(0, partition=0)
    nobody.group = "nobody"
    for consumed, reason in (
        (nobody, "UNKNOWN_GROUP"),
        (places(99, partition=node.partition), "OFFSET_OUT_OF_RANGE"),
        (places(0, partition=9), "UNKNOWN_TOPIC"),
    ):
        assert (await node.refused(consume=[consumed]))[0] == reason


async def test_a_message_that_does_not_parse(node: Node) -> None:
    with pytest.raises(Aborted) as caught:
        await node.service.transact(b"\xff\xff", Context())  # type: ignore[arg-type]
    assert caught.value.reason == "INVALID_ARGUMENT"


async def test_a_transaction_with_a_session_needs_the_leader(node: Node) -> None:
    progress = node.engine.progress()

    node.engine.bridge.report((), msgspec.structs.replace(progress, role=Role.FOLLOWER, leader_id=None))
    assert (await node.refused(consume=[session(0, slot=0)]))[0] == "NO_LEADER"
    await node.transact(consume=[places(0, partition=node.partition)])


async def test_a_repeated_transaction_is_charged_to_the_quota_once() -> None:
    engine = make_engine()
    quota = quotas_pb2.Quota(identity="*", topic="keyed", requests_per_second=1)
    quota_rows.write(engine.store.writer(), quota.identity, quota.topic, quota.SerializeToString())
    engine.store.commit()
    node = await Node(engine).start()
    request = {"transaction_id": b"1" * 16, "appends": [plain("keyed", record(b"once"))]}
    await node.transact(**request)
    (bucket,) = node.shared.intake.quotas._buckets.values()
    paid_until = bucket.free_at
    assert (await node.transact(**request)).repeated_call
    assert bucket.free_at == pytest.approx(paid_until, abs=0.01, rel=0)
