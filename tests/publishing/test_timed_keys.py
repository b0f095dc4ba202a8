"""An outbox's keys are stored in the order of their time, and are recognised across the rise to level 11."""

from __future__ import annotations

import random
import time

import pytest

from holdfast.cluster.commands import encode_op
from holdfast.cluster.state.footprint import Footprint
from holdfast.common.timed_keys import NO_TIME, time_of, timed_key
from holdfast.outbox import SqliteOutbox
from holdfast.records import encode_batch
from holdfast.rpc.services.publish.keyed_publish import KeyedPublish, digest_of
from holdfast.storage import cursors, idempotency
from holdfast.storage.port import Table
from holdfast.v1 import bus_pb2, log_pb2, records_pb2
from holdfast.v1.methods import EventBus
from tests.support.replica_kit import T0, Replica, create, expire_keys, marked, update
from tests.support.sim_stage import OPTIONS, Stage

NOW = T0 // 1_000_000
TTL_MS = 60_000
#: These clocks are right, behind, ahead, unset and out of range.
CLOCKS = [NOW, NOW - 10**6, NOW + 10**6, 0, -5, 1 << 33 | 7]


def prepared(*batches):
    """Prepare an append to topic 1 as a broker does. Each batch is a list of keys, for the next partition."""
    blobs = [encode_batch([b"v"] * len(keys)) for keys in batches]
    facts = [
        log_pb2.AppendBatch(partition=number, count=len(keys), length=len(blobs[number]))
        for number, keys in enumerate(batches)
    ]
    numbers = iter(range(sum(map(len, batches))))
    callers = [[next(numbers) for _ in keys] for keys in batches]
    return KeyedPublish(1, 0, zip(facts, blobs, strict=True), callers, [key for it in batches for key in it])


def by_older_release(key, *, in_transaction=False):
    append, blobs = prepared([key]).append()
    append.ClearField("mark_times")
    if in_transaction:
        transact = log_pb2.TransactOp(transaction_id=b"t" * 16, keep_ms=1000, appends=[append])
        return encode_op(log_pb2.Op(transact=transact), blobs)
    return encode_op(log_pb2.Op(append=append), blobs)


def at_level(level):
    replica = Replica(level=level)
    replica.topic("t", 3, idempotency_ttl_ms=TTL_MS)
    return replica


def repeats(replica, op):
    (result,) = replica.run(op).results
    return marked(result)


def stored_offsets(replica):
    """Return the offsets of the keys' records, in the order of the table."""
    digests = [key[-16:] for key in replica.w.scan_keys(Table.MARKS)]
    return [idempotency.read(replica.w, 1, digest, 0).offset for digest in digests]


def put_at(monkeypatch, seconds):
    """Return the key that an outbox makes at this time."""
    with monkeypatch.context() as patched:
        patched.setattr(time, "time_ns", lambda: seconds * 10**9)
        return SqliteOutbox().row("t", b"", None, None, None, None)["token"]


@pytest.mark.parametrize("level", [10, 11])
def test_the_keys_of_an_outbox_are_stored_in_order_from_level_11_on(monkeypatch, level):
    replica = at_level(level)
    for second in range(40):
        replica.do(prepared([put_at(monkeypatch, NOW + second)]).op())
    assert (stored_offsets(replica) == list(range(40))) == (level == 11)


@pytest.mark.parametrize("clock", CLOCKS)
def test_an_outbox_with_a_stopped_or_wrong_clock_makes_distinct_keys(monkeypatch, clock):
    replica = at_level(11)
    replica.do(prepared([put_at(monkeypatch, clock) for _ in range(100)]).op())
    assert sorted(stored_offsets(replica)) == list(range(100))


def test_the_layout_of_a_timed_key_is_stable_and_no_other_key_has_a_time():
    key = timed_key(0x01020304, b"u" * 16)
    assert (key, time_of(key)) == (b"\xffhf1\x01\x02\x03\x04" + b"u" * 16, b"\x01\x02\x03\x04")
    assert {time_of(other) for other in (b"", key[:-1], key + b"u", b"x" + key[1:])} == {NO_TIME}


@pytest.mark.parametrize("clock", CLOCKS)
@pytest.mark.parametrize("first", ["by release 1.1", "at level 10", "at level 11"])
def test_a_key_is_known_for_exactly_its_ttl_whoever_stored_it(clock, first):
    replica, key = at_level(11 if first == "at level 11" else 10), timed_key(clock, b"a")
    # The same bytes are applied at both levels, like an append that was on its way while the level rose.
    op = prepared([key]).op()
    replica.do(by_older_release(key) if first == "by release 1.1" else op)
    expires_us = replica.time_us + TTL_MS * 1000
    assert repeats(replica, op) == [(0, 0, 0, 0)]
    replica.follow(11)
    replica.time_us = expires_us - 1001
    assert repeats(replica, op) == [(0, 0, 0, 0)]
    replica.do(op)
    assert repeats(replica, op) == [(0, 0, 0, 1)]
    assert idempotency.count(replica.w) == cursors.idempotency_entries(replica.w, 1) == 1


@pytest.mark.parametrize("in_transaction", [False, True])
def test_an_append_of_an_older_release_cannot_double_its_twin_of_level_11(in_transaction):
    replica, key = at_level(10), timed_key(NOW, b"a")
    late = by_older_release(key, in_transaction=in_transaction)
    replica.follow(11)
    replica.do(prepared([key]).op())
    assert replica.refused(late)[0] == "UNAVAILABLE"


@pytest.mark.parametrize("seed", range(5))
def test_each_time_stays_with_its_key_among_other_records_and_repeats(seed):
    rng, replica, places = random.Random(seed), at_level(10), {}
    pool = [timed_key(rng.getrandbits(32), b"%d" % n) if n % 3 else b"own-%d" % n for n in range(150)]
    for turn in range(40):
        if turn == 10:
            replica.follow(11)
        batches = [[rng.choice([b"", rng.choice(pool)]) for _ in range(rng.randint(1, 4))] for _ in range(3)]
        publish = prepared(*batches)
        while publish.left:
            (result,) = replica.run(publish.op()).results
            publish.repeated(result.marked) if result.marked else publish.stored(result.append.acks)
        keys = [key for batch in batches for key in batch]
        for key, position in zip(keys, publish.response().positions, strict=True):
            assert position.duplicate == (key in places)
            if key:
                place = position.partition, position.offset
                assert places.setdefault(key, place) == place


@pytest.mark.parametrize("size", [3, 4, 9, 12])
def test_times_that_do_not_match_the_digests_are_refused(size):
    append, blobs = prepared([b"a", b"b"]).append()
    append.mark_times = b"t" * size
    assert at_level(11).refused(encode_op(log_pb2.Op(append=append), blobs))[0] == "MALFORMED_BATCH"


def test_a_shorter_ttl_applies_to_both_forms():
    replica = at_level(10)
    replica.do(prepared([timed_key(NOW, b"a")]).op())
    replica.follow(11)
    replica.do(prepared([timed_key(NOW, b"b")]).op())
    replica.do(update("t", idempotency_ttl_ms=1000))
    replica.do(expire_keys())
    assert idempotency.count(replica.w) == 2
    replica.time_us += 1_000_000
    replica.do(expire_keys())
    assert idempotency.count(replica.w) == 0


def test_plain_digests_lie_outside_of_a_day_of_timed_digests():
    """So the search for the former form of a key reads none of the pages in between."""
    keys = [timed_key(NOW + second, b"a") for second in range(0, 86_400, 100)]
    timed = [idempotency.stored_digest(digest_of(1, key), time_of(key)) for key in keys]
    assert not [key for key in keys if min(timed) < digest_of(1, key) < max(timed)]


def test_both_forms_are_loaded_before_an_append_is_applied(monkeypatch):
    replica, asked = at_level(11), set()
    replica.do(prepared([b"%d" % number for number in range(300)]).op())
    publish = prepared([timed_key(NOW + number, b"a") for number in range(20)])
    head = log_pb2.Op(append=publish.append()[0]).SerializeToString()
    rows = Footprint(replica.w, [head], replica.time_us)._rows(replica.w)
    predicted = {key[-16:] for table, keys in rows if table is Table.MARKS for key in keys}
    monkeypatch.setattr(idempotency, "read", lambda r, topic_id, digest, now_us: asked.add(digest))
    replica.do(publish.op())
    assert (predicted, len(asked)) == (asked, 40)


def test_every_service_finds_the_keys_of_both_levels():
    stage = Stage(level=10)
    process = stage.program()
    bus = process.client(OPTIONS)
    keys = [timed_key(NOW, b"at level 10"), timed_key(NOW, b"at level 11")]

    def begin():
        for op in (create("t", idempotency_ttl_ms=3_600_000), prepared([keys[0]]).op()):
            stage.commit(op)

    async def go_on():
        await bus.start()
        assert (await bus.status()).level == 11
        await bus.publish("t", b"no JSON", idempotency_key=keys[1])
        for offset, key in enumerate(keys):
            assert (await bus.find_record("t", idempotency_key=key)).offset == offset

        request = bus_pb2.TransactRequest(transaction_id=b"t" * 16)
        records = [records_pb2.Record(value=b"1")] * 3
        request.appends.add(topic="t", records=records, idempotency_keys=[*keys, timed_key(NOW, b"new")])
        for is_retry in (False, True):
            answer = await bus._connected.call(EventBus.Transact, request, 5)
            places = [(each.offset, each.duplicate) for each in answer.appends[0].positions]
            assert (answer.repeated_call, places) == (is_retry, [(0, True), (1, True), (2, False)])

        # A record that is stored already passes a schema that would refuse it.
        await bus.set_schema("t", {"type": "integer"})
        acks = [await bus.publish("t", b"no JSON", idempotency_key=key) for key in keys]
        assert [(ack.offset, ack.duplicate) for ack in acks] == [(0, True), (1, True)]

    try:
        begin()
        for node_id in stage.sim.ids:
            stage.sim.crash(node_id)
            stage.sim.nodes[node_id].max_level = 11
            stage.start(node_id)
            stage.sim.run_for(3)
        stage.run(go_on(), process)
    finally:
        stage.front.close()


@pytest.mark.parametrize("in_transaction", [False, True])
async def test_a_client_repeats_the_append_of_an_older_release(client, test, monkeypatch, in_transaction):
    key, append = timed_key(NOW, b"a"), KeyedPublish.append

    def once_without_times(self):
        monkeypatch.setattr(KeyedPublish, "append", append)
        op, blobs = append(self)
        op.ClearField("mark_times")
        return op, blobs

    await client.create_topic("t", idempotency_ttl="1h")
    await client.publish("t", b"first", idempotency_key=key)
    monkeypatch.setattr(KeyedPublish, "append", once_without_times)
    if in_transaction:
        async with client.transaction() as transaction:
            transaction.publish("t", b"again", idempotency_key=key)
    else:
        assert (await client.publish("t", b"again", idempotency_key=key)).duplicate
    assert KeyedPublish.append is append
    assert [record.value for record in test.records("t")] == [b"first"]
