"""Groups pass removed records, wherever these wait, over the real state machine."""

from __future__ import annotations

import random

import pytest

from holdfast.cluster.commands import encode_op
from holdfast.cluster.erasure.search import Search, hash_key
from holdfast.records import encode_batch
from holdfast.storage import erasures, partitions
from holdfast.v1 import bus_pb2, erasures_pb2, log_pb2
from tests.support.live_kit import Client, World, definition
from tests.support.skipping_kit import KEY, KINDS, NONE, SETTLED_BY_ACKS, offsets, skipped

from .kit import remove


def join(world, credits=1_000, **fields):
    client = Client(world, "a", credits=credits, definition=definition(**fields))
    world.run()
    return client


@pytest.mark.parametrize("kind", KINDS)
def test_removed_offsets_count_as_settled_and_the_lag_reaches_zero(kind):
    """faust-streaming/faust#378: gaps in a compacted topic stopped all commits."""
    world = World({"t": 1})
    for batch in range(4):
        world.publish("t", 0, *(b"k%d" % (3 * batch + at) for at in range(3)))
    remove(world, 0, 2, 3, 4, 5, 7, 9, 10, 11)
    client = join(world, **KINDS[kind])
    world.settle_down()
    assert offsets(client) == [1, 6, 8]
    if kind == "exactly once":  # Only transactions settle the records that are left.
        assert world.settled() == set(range(12)) - {1, 6, 8}
        return
    if kind != "at most once":
        client.ack(*client.handed)
    world.settle_down()
    assert (world.floor(), skipped(world, "removed")) == (12, 9)


@pytest.mark.parametrize("kind", KINDS)
def test_a_hole_of_millions_of_records_is_passed_at_once(kind):
    world = World({"t": 1})
    batch, count = encode_batch([b""]), 50_000_000
    op = log_pb2.AppendOp(topic_id=world.topics["t"])
    op.batches.add(count=count, length=len(batch))
    world.do(encode_op(log_pb2.Op(append=op), [batch]))
    row = world.read(lambda reader: partitions.index_at(reader, op.topic_id, 0, 0))
    hole = log_pb2.Op()
    hole.rewrite.partitions.add(topic_id=op.topic_id).batches.add(
        old_key=partitions.row_key(row), old_row=partitions.encode_row(row)
    )
    world.do(encode_op(hole))
    world.end = lambda *_: count
    world.publish("t", 0, b"k")
    client = join(world, **KINDS[kind])
    world.settle_down()
    assert offsets(client) == [count]
    assert world.floor() >= count


@pytest.mark.parametrize("kind", SETTLED_BY_ACKS)
def test_a_parked_record_that_is_removed_is_settled_and_frees_its_key(kind):
    world = World({"t": 1})
    client = join(world, credits=1, **SETTLED_BY_ACKS[kind])
    world.publish("t", 0, b"k")
    world.run()
    client.nack(("t", 0, 0), bus_pb2.NACK_KIND_PARK)
    world.leader.grant(client.session, 2)
    world.publish("t", 0, b"k")
    world.settle_down()
    woken = []
    client.session.notify = lambda: woken.append(True)
    remove(world, 0)
    assert woken
    world.advance(0.3)  # Nobody waits for this write, so it takes the long interval.
    assert (offsets(client), world.retries(), world.floor()) == ([0, 1], {}, 1)


def test_a_record_that_is_removed_while_a_member_has_it_is_left_to_that_member():
    world = World({"t": 1})
    client = join(world, ordering=NONE)
    world.publish("t", 0, b"a", b"b", b"c")
    world.run()
    remove(world, 0, 1)
    world.publish("t", 0, b"d")
    world.settle_down()
    assert world.settled() == set()
    client.nack(("t", 0, 0), delay_ms=1)
    client.ack(("t", 0, 1))
    world.advance(1)
    assert (offsets(client), world.floor(), skipped(world, "removed")) == ([0, 1, 2, 3], 2, 1)


def test_a_removed_record_does_not_become_a_dead_letter():
    world = World({"t": 1, "dead": 1})
    client = join(world, ordering=KEY, retry=bus_pb2.RetryPolicy(max_attempts=1), dead_letter_topic="dead")
    world.publish("t", 0, b"a", b"b")
    world.run()
    remove(world, 0)
    client.nack(("t", 0, 0))
    client.nack(("t", 0, 1))
    world.advance(0.1, running=False)  # The letters are made before any fetch.
    world.settle_down()
    assert [letter.death.offset for letter in world.letters("dead")] == [1]
    assert world.floor() == 2


@pytest.mark.parametrize("seed", range(6))
@pytest.mark.parametrize("kind", SETTLED_BY_ACKS)
def test_no_removed_record_is_sent_and_all_others_are_handled_through_failures(kind, seed):
    draw = random.Random(seed)
    world = World({"t": 1})
    where = "key != 'x'" if seed % 2 else ""
    client = join(world, credits=4, where=where, **SETTLED_BY_ACKS[kind])
    kept, handled = set(), set()
    for step in range(500):
        pick = draw.random() if step < 150 else 1.0
        if pick < 0.2:
            first = world.end("t", 0)
            world.publish("t", 0, *draw.choices([b"a", b"b", b"c", b""], k=draw.randint(1, 6)))
            kept.update(range(first, world.end("t", 0)))
        elif pick < 0.35 and kept - handled:
            chosen = draw.sample(sorted(kept - handled), min(len(kept - handled), draw.randint(1, 5)))
            kept.difference_update(chosen)
            remove(world, *chosen)
        elif pick < 0.4:
            world.lead()
            client.connect(holding=list(client.handed) if draw.random() < 0.5 else ())
            world.advance(5)
        elif client.handed:
            place = min(client.handed)
            if pick < 0.65:
                kinds = bus_pb2.NACK_KIND_RETRY, bus_pb2.NACK_KIND_RELEASE, bus_pb2.NACK_KIND_PARK
                client.nack(place, draw.choice(kinds), delay_ms=30)
                if kind == "partition":
                    client.handed.clear()
            else:
                client.ack(place)
                handled.add(place[2])
        if not client.session.holder.credits:
            world.leader.grant(client.session, 2)
        client.beat()
        world.advance(0.01)
    assert kept <= handled
    assert world.floor() == world.end("t", 0)


def test_a_dead_letter_that_is_on_its_way_to_the_log_does_not_escape_an_erase():
    world = World({"t": 1, "dead": 1})
    client = join(world, ordering=KEY, retry=bus_pb2.RetryPolicy(max_attempts=1), dead_letter_topic="dead")
    world.publish("t", 0, b"ada", b"bob")
    world.run()
    client.nack(("t", 0, 0))
    client.nack(("t", 0, 1))
    world.advance(0.1, running=False)
    assert len(world.proposed[-1].settle.dead) == 2
    erasure = erasures_pb2.Erasure(erase_id=b"id", topics=["t", "dead"], key_hashes=[hash_key(b"ada")])
    world.do(encode_op(log_pb2.Op(erase=erasure)))
    while world.read(erasures.running):
        search = world.read(lambda reader: Search.of_stored(reader, 1))
        assert world.read(search.advance)
        world.do(search.encode(0))
    world.leader.touch([(world.topics["t"], 0)])
    world.advance(1)
    assert [letter.record.key for letter in world.letters("dead")] == [b"bob"]
    assert (world.floor(), world.group.answers.refusals) == (2, 0)


@pytest.mark.parametrize("kind", SETTLED_BY_ACKS)
def test_a_seek_passes_a_removed_record_that_a_member_still_holds(kind):
    world = World({"t": 1})
    world.publish("t", 0, b"lamp", b"book", b"lamp")
    client = join(world, **KINDS[kind])
    remove(world, 0)
    world.seek("t", 0, 0)
    for _ in range(4):
        world.settle_down()
        client.ack(*client.handed)
    world.settle_down()
    assert world.floor() == 3
