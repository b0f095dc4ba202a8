"""Groups with a filter, over the real state machine."""

from __future__ import annotations

import random

import pytest

from holdfast.cluster.commands import encode_op
from holdfast.cluster.delivery.settling.pending import Portion
from holdfast.cluster.results import AnyRows
from holdfast.cluster.state.group_view import group_message
from holdfast.errors import GroupConflictError, InvalidArgumentError
from holdfast.records import encode_batch
from holdfast.storage import bits, partitions
from holdfast.v1 import log_pb2
from tests.support.live_kit import GROUP, Client, World, definition
from tests.support.skipping_kit import KEY, KINDS, NONE, SETTLED_BY_ACKS, offsets, skipped

WANTED = "key.startsWith('y')"


def joined(where=WANTED, credits=1_000, **fields):
    world = World({"t": 1, "dead": 1})
    client = Client(world, "a", credits=credits, definition=definition(where=where, **fields))
    world.run()
    return world, client


def publish_others(world, records):
    """Append records that do not match, without the kit's bookkeeping for each."""
    batch = encode_batch([b""] * records, [b"n"] * records)
    op = log_pb2.AppendOp(topic_id=world.topics["t"])
    op.batches.add(count=records, length=len(batch))
    world.do(encode_op(log_pb2.Op(append=op), [batch]))
    first = world.end("t", 0)
    world.values.update({("t", 0, first + at): b"" for at in range(records)})


def filter_errors(world):
    with world.store.read() as reader:
        return group_message(reader, GROUP).filter_errors.count


@pytest.mark.parametrize("kind", KINDS)
def test_the_committed_offset_moves_although_nothing_matches(kind):
    world, client = joined(**KINDS[kind])
    for _ in range(3):
        world.publish("t", 0, b"n1", b"n2")
    world.settle_down()
    assert (client.seen, world.floor(), skipped(world, "filtered")) == ([], 6, 6)


@pytest.mark.parametrize("kind", KINDS)
def test_a_match_behind_100_000_others_arrives_without_a_further_publish(kind):
    world, client = joined(**KINDS[kind])
    publish_others(world, 100_000)
    world.publish("t", 0, b"y", b"n")
    world.advance(0.5)
    assert offsets(client) == [100_000]
    assert world.floor() >= 100_000


@pytest.mark.parametrize("kind", KINDS)
def test_records_that_take_many_turns_get_their_own_verdicts(kind):
    world, client = joined("1 in json", **KINDS[kind])
    values = [b"[" + b"0," * size + b"%d]" % last for last in (2, 1) for size in (15_000, 1, 15_000)]
    batch = encode_batch(values, [b"%d" % at for at in range(6)])
    op = log_pb2.AppendOp(topic_id=world.topics["t"])
    op.batches.add(count=6, length=len(batch))
    world.do(encode_op(log_pb2.Op(append=op), [batch]))
    world.values.update({("t", 0, at): value for at, value in enumerate(values)})
    world.publish("t", 0, b"n")
    world.advance(0.5)
    assert (sorted(offsets(client)), skipped(world, "filtered")) == ([3, 4, 5], 3)


def test_one_retry_and_60_000_other_records_do_not_pause_a_partition():
    world, client = joined(ordering=KEY)
    world.publish("t", 0, b"y1")
    world.run()
    client.nack(("t", 0, 0), delay_ms=60_000)
    publish_others(world, 60_000)
    world.publish("t", 0, b"y2")
    world.advance(0.5)
    assert (offsets(client), world.floor(), len(world.settled())) == ([0, 60_001], 0, 60_000)


@pytest.mark.parametrize("seed", range(4))
@pytest.mark.parametrize("kind", SETTLED_BY_ACKS)
@pytest.mark.parametrize("letters", [False, True])
def test_exactly_the_matches_are_handled_through_failures_and_new_leaders(kind, seed, letters):
    draw = random.Random(seed)
    fields = {"dead_letter_topic": "dead", "dead_letter_filter_errors": letters, **SETTLED_BY_ACKS[kind]}
    world, client = joined(f"{WANTED} || key == 'n3' && json.a", credits=3, **fields)
    keys, handled = [], set()
    for step in range(400):
        pick = draw.random() if step < 100 else 1.0
        if pick < 0.2:
            keys += (new := draw.choices([b"y1", b"y2", b"n1", b"n2", b"n3"], k=draw.randint(1, 9)))
            world.publish("t", 0, *new)
        elif pick < 0.25:
            world.lead()
            client.connect(holding=list(client.handed) if draw.random() < 0.5 else ())
            world.advance(5)
        elif client.handed:
            place = min(client.handed)
            if pick < 0.4:
                client.nack(place, delay_ms=20)
                if kind == "partition":
                    client.handed.clear()
            else:
                client.ack(place)
                handled.add(place[2])
        world.leader.grant(client.session, 3)
        world.advance(draw.choice((0.001, 0.05)))
    world.advance(0.5)
    assert set(offsets(client)) == handled == {at for at, key in enumerate(keys) if key.startswith(b"y")}
    assert world.floor() == len(keys)
    assert filter_errors(world) == keys.count(b"n3")
    with world.store.read() as reader:
        assert partitions.read_state(reader, world.topics["dead"], 0).next_offset == letters * keys.count(
            b"n3"
        )


def test_a_repeated_or_split_operation_counts_each_failure_once():
    world, _ = joined(credits=0, ordering=NONE)
    publish_others(world, 5_000)
    failed = [(0, 2), (3, 4), (4_090, 4_100)]
    portion = Portion(chunks=bits.chunks_of(failed))
    portion.tally(log_pb2.TALLY_FILTER_ERROR, failed)
    counts = []
    for where in (WANTED, "an earlier filter", WANTED, WANTED):
        op = log_pb2.SettleOp(group=GROUP, filter_failure=log_pb2.FilterFailure(where=where))
        portion.take(1)[0].write(op.flows.add(topic_id=world.topics["t"]))
        for _ in range(2):
            world.do(encode_op(log_pb2.Op(settle=op)))
        counts.append(filter_errors(world))
    assert counts == [2, 2, 8, 12]


def test_a_skipped_record_on_which_the_filter_fails_is_counted_and_stops_nothing(caplog):
    world, client = joined("key == 'y' || json.cents > 5", keep_filter_errors=False)
    world.publish("t", 0, b"n", b"\xff", b"y")
    world.publish("t", 0, b"n")
    world.run()
    assert (offsets(client), skipped(world, "filter_error")) == ([2], 3)
    assert sum("the filter failed on" in text for text in caplog.messages) == 1


def test_a_record_that_is_published_after_a_change_is_judged_by_the_new_filter():
    world, client = joined()
    world.publish("t", 0, b"n")
    world.settle_down()
    change = log_pb2.PutGroupOp(group=GROUP, definition=definition(where="key == 'n'"))
    world.do(encode_op(log_pb2.Op(put_group=change)))
    world.publish("t", 0, b"n", b"y")
    world.settle_down()  # The group has not heard of the change yet.
    world.leader.changed([AnyRows(GROUP)], world.index)
    world.run()
    assert client.error.retriable
    client.start["welcomed"] = True
    client.connect()
    world.advance(5)
    assert offsets(client) == [1]
    world.seek("t", 0, 0)
    world.run()
    assert offsets(client) == [1, 0, 1], "a seek brings skipped records back"


def test_a_member_that_joins_later_is_notified_of_the_next_failure():
    world, _ = joined("json.a", ordering=NONE)
    world.publish("t", 0, b"n")
    world.settle_down()
    later = Client(world, "b", definition=definition(ordering=NONE))
    world.run()
    world.publish("t", 0, b"n")
    world.run()
    assert "failed on 2 records" in later.got("notice")[0].text


@pytest.mark.parametrize("kind", SETTLED_BY_ACKS)
def test_no_failure_is_skipped_once_dead_letters_are_chosen(kind):
    world, _ = joined("json.a", **KINDS[kind])
    chosen = definition(dead_letter_topic="dead", dead_letter_filter_errors=True, **KINDS[kind])
    world.do(encode_op(log_pb2.Op(put_group=log_pb2.PutGroupOp(group=GROUP, definition=chosen))))
    world.publish("t", 0, b"n")
    world.settle_down()  # The group has not heard of the change yet.
    world.leader.changed([AnyRows(GROUP)], world.index)
    world.advance(1)
    with world.store.read() as reader:
        assert partitions.read_state(reader, world.topics["dead"], 0).next_offset == 1


def test_a_definition_that_says_nothing_of_the_filter_keeps_it():
    world, _ = joined()

    def stored():
        found = world.read(lambda reader: group_message(reader, GROUP)).definition
        return found.where, found.max_unacked

    world.define(max_unacked=1_000_000, ack_timeout_ms=9_000)  # as `group update` of release 0.3 sends it
    assert stored() == (WANTED, 1_000_000)
    world.define(where="")
    assert stored() == ("", 50_000)


def test_a_member_with_another_filter_or_a_mistake_is_refused():
    world, _ = joined()
    other = Client(world, "b", definition=definition(where="key == 'n'"))
    silent = Client(world, "c", definition=definition())
    world.run()
    assert isinstance(other.error, GroupConflictError)
    assert (other.error.metadata["field"], silent.error) == ("where", None)
    with pytest.raises(InvalidArgumentError, match="column 5"):
        Client(world, "d", definition=definition(where="key = 'n'"))
