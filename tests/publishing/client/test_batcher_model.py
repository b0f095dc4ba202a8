"""The batcher against a model broker: streams break at any point, requests arrive late, answers get lost.

Whatever happens: what is acknowledged stands where the ack says, nothing is
stored twice, and each partition keeps the order of the calls.
"""

from __future__ import annotations

import asyncio
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from holdfast.client.publishing.batcher import MAX_RECORDS
from holdfast.errors import (
    DeadlineExceededError,
    OutcomeUnknownError,
    RecordTooLargeError,
    SchemaError,
)
from holdfast.records import decode_batch
from holdfast.v1 import bus_pb2
from tests.support.model_broker import POISON, to_result

from .batcher_model import ACTIONS, BatcherModel, play


class ModelWithSchema(BatcherModel):
    """Its broker refuses the poisoned records as invalid, and names them."""

    def _answer(self, request: bus_pb2.PublishRequest, fault: str) -> bus_pb2.PublishResult:
        result = super()._answer(request, fault)
        if result.error.reason == RecordTooLargeError.reason:
            error = SchemaError("no", metadata={"schema_version": "1", "schema_revision": "7"})
            result = to_result(request.request_id, None, error)
            for part in request.batches:
                for index, value in enumerate(decode_batch(part.batch).values):
                    if POISON in value:
                        result.invalid_records.add(partition=part.partition, index=index, error=result.error)
        return result


@pytest.fixture(scope="module")
def loop():  # type: ignore[no-untyped-def]
    made = asyncio.new_event_loop()
    yield made
    made.close()


@settings(max_examples=300, deadline=None)
@given(
    actions=st.lists(ACTIONS, max_size=120),
    in_flight=st.integers(1, 8),
    batch_bytes=st.sampled_from([1, 1, 200, 1 << 16]),
    partitions=st.sampled_from([1, 3]),
    kind=st.sampled_from([BatcherModel, ModelWithSchema]),
)
def test_every_published_record_is_stored_once_and_in_order(
    loop: asyncio.AbstractEventLoop,
    actions: list[tuple[Any, ...]],
    in_flight: int,
    batch_bytes: int,
    partitions: int,
    kind: type[BatcherModel],
) -> None:
    world = kind(loop, in_flight, batch_bytes, partitions)
    play(world, actions)
    world.cut()
    world.run_down()
    while any(world.ghosts):
        world.ghost(0)
        world.ghosts = [ghost for ghost in world.ghosts if ghost]
    world.check()


def test_batches_behind_an_uncertain_batch_are_not_renumbered(
    loop: asyncio.AbstractEventLoop,
) -> None:
    """Both were stored, their answers lost; the first one's time is up before it can be repeated."""
    world = BatcherModel(loop, 8, 1, partitions=1)
    world.publish(0, timeout=5.0)
    world.publish(0)
    world.publish(0)
    world.pump(due=True)
    world.arrive("")
    world.arrive("")
    world.cut()
    world.late(6.0)
    world.run_down()
    world.check()
    first, second, third = [future.exception() for _, future in world.published]
    assert isinstance(first, DeadlineExceededError)
    assert isinstance(second, OutcomeUnknownError)
    assert third is None  # it had not left
    assert world.broker.logs == [[b"0", b"1", b"2"]]


def test_batches_with_an_unknown_outcome_are_not_stored_twice(loop: asyncio.AbstractEventLoop) -> None:
    world = BatcherModel(loop, 8, 1, partitions=1)
    world.publish(0, timeout=5.0)
    world.publish(0)
    world.publish(0)
    world.round(["unknown, stored", "unknown, stored"])
    world.late(6.0)
    world.run_down()
    world.check()
    assert world.broker.logs == [[b"0", b"1", b"2"]]


def test_batches_before_an_expired_batch_keep_their_sequences(loop: asyncio.AbstractEventLoop) -> None:
    world = BatcherModel(loop, 8, 1, partitions=1)
    world.publish(0)
    world.publish(0, timeout=5.0)
    world.publish(0)
    world.pump(due=True)
    world.arrive("")
    world.cut()
    world.late(6.0)
    world.run_down()
    world.check()
    assert world.published[0][1].exception() is None
    assert world.broker.logs == [[b"0", b"2"]]


def test_a_batch_under_way_is_doubtful_when_its_time_is_up(loop: asyncio.AbstractEventLoop) -> None:
    world = BatcherModel(loop, 8, 1, partitions=1)
    world.publish(0, timeout=5.0)
    world.publish(0)
    world.pump(due=True)
    world.late(6.0)
    world.arrive("")
    world.arrive("")
    world.run_down()
    world.check()
    assert world.broker.logs == [[b"0", b"1"]]


def test_a_new_epoch_waits_for_the_batches_of_the_old_epoch(loop: asyncio.AbstractEventLoop) -> None:
    """Else it would fence a batch that has to be repeated."""
    world = BatcherModel(loop, 8, 1, partitions=1)
    world.publish(0)
    world.publish(0, timeout=5.0)
    world.publish(0)
    world.pump(due=True)
    world.arrive("overloaded")
    world.hear()
    world.cut()
    world.late(6.0)  # the second is given up: the third gets a new epoch
    world.publish(0)
    world.round(["overloaded", "", "", ""])
    world.run_down()
    world.check()
    assert isinstance(world.published[1][1].exception(), DeadlineExceededError)
    assert world.broker.logs[0][0] == b"0"


def test_a_forgotten_producer_starts_again(loop: asyncio.AbstractEventLoop) -> None:
    world = BatcherModel(loop, 5, 1 << 16)
    world.publish(1)
    world.run_down()
    world.broker.rows.clear()
    world.publish(1)
    world.publish(2)
    world.run_down()
    world.check()
    assert all(future.exception() is None for _, future in world.published)


def test_one_refusal_renumbers_all_partitions_of_a_burst(loop: asyncio.AbstractEventLoop) -> None:
    world = BatcherModel(loop, 5, 1 << 16, partitions=50)
    world.publish_many(list(range(1, 201)))
    world.idle(list(range(25)))
    world.publish_many(list(range(1, 201)))
    world.round([""])
    world.round([""])
    assert world.calls[1][1].result()
    world.check()


@pytest.mark.parametrize("partitions", [1, 3])
def test_a_batch_that_was_stored_and_then_forgotten_is_not_stored_again(
    loop: asyncio.AbstractEventLoop, partitions: int
) -> None:
    """The answer is lost, and the client's machine sleeps for a week."""
    world = BatcherModel(loop, 5, 1 << 16, partitions)
    world.publish_many(list(range(1, 13)))
    world.run_down()
    world.publish_many(list(range(1, 13)))
    world.round(["unknown, stored"])
    world.forget([0, 1, 2])
    world.run_down()
    world.check()
    assert isinstance(world.calls[1][1].exception(), OutcomeUnknownError)


def test_partitions_share_requests_again_after_one_began_a_new_epoch(
    loop: asyncio.AbstractEventLoop,
) -> None:
    world = BatcherModel(loop, 8, 1 << 16)
    for key in range(8):
        world.publish(key)
    world.run_down()
    world.publish(1, True)
    world.run_down()
    for key in range(8):
        world.publish(key)
    world.pump(due=True)
    assert len(world.wire) == 1
    world.run_down()
    world.check()


def test_only_the_record_that_is_too_large_fails(loop: asyncio.AbstractEventLoop) -> None:
    world = BatcherModel(loop, 5, 1 << 16)
    for number in range(50):
        world.publish(number % 4, poison=number == 23)
    world.run_down()
    world.check()
    failed = [value for value, future in world.published if future.exception() is not None]
    assert failed == [b"23" + POISON]


async def test_a_batch_of_many_small_records_is_closed_by_their_number() -> None:
    loop = asyncio.get_running_loop()
    world = BatcherModel(loop, in_flight=8, batch_bytes=4 << 20, partitions=1)
    one_by_one, at_once = MAX_RECORDS + 1, 2 * MAX_RECORDS + 1
    for _ in range(one_by_one):
        world.publish(0)
    world.publish_many([0] * at_once)
    world.publish_many([1] * 500)
    world.publish_many([1] * MAX_RECORDS)
    counts = []
    while (request := world.batcher.next_request(world.topic)) is not None:
        counts += [batch.count for batch in request.batches]
    assert sum(counts) == one_by_one + at_once + 500 + MAX_RECORDS
    assert sorted(counts) == [1, 1, 500, *[MAX_RECORDS] * 4]


def batches(world: BatcherModel) -> list[tuple[int, int]]:
    """(partition, records) of all that leaves now, request by request."""
    left = []
    while (request := world.batcher.next_request(world.topic)) is not None:
        world.wire.append(world.batcher.message(request))
        left += [(batch.queue.number, batch.count) for batch in request.batches]
    return left


def test_calls_over_many_partitions_share_their_batches(loop: asyncio.AbstractEventLoop) -> None:
    world = BatcherModel(loop, 5, 1 << 16, partitions=50)
    keys = list(range(1, 201))
    for _ in range(3):
        world.publish_many(keys, chunk=60)
    left = batches(world)
    assert len(left) == len({partition for partition, _ in left}), "a batch for each partition"
    assert len(world.wire) == 1
    assert sum(count for _, count in left) == 600
    world.run_down()
    world.check()
    for values, call in world.calls:
        acks = call.result()
        assert len(acks) == len(left), "what stands together is acknowledged together"
        firsts = [values.index(world.broker.logs[ack.partition][ack.base_offset]) for ack in acks]
        assert firsts == sorted(firsts)


def test_single_records_share_the_batch_of_a_call(loop: asyncio.AbstractEventLoop) -> None:
    world = BatcherModel(loop, 5, 1 << 16, partitions=1)
    world.publish(1)
    world.publish_many([1, 2, 3])
    world.publish(1)
    assert batches(world) == [(0, 5)]
    world.run_down()
    world.check()
    assert [future.result().offset for _, future in world.published] == [0, 4]
    assert [(ack.base_offset, ack.count) for ack in world.calls[0][1].result()] == [(1, 3)]


def test_a_well_filled_batch_does_not_linger(loop: asyncio.AbstractEventLoop) -> None:
    world = BatcherModel(loop, 5, 1 << 20, partitions=1)
    world.publish_many([1] * 10)
    world.pump(due=False)
    world.publish_many([1] * 10)
    assert not world.batcher.ready(world.topic), "one is under way, and linger not over"
    world.publish_many([1] * 1000)
    assert world.batcher.ready(world.topic)
    world.run_down()
    world.check()


def test_records_with_different_timeouts_use_different_batches(loop: asyncio.AbstractEventLoop) -> None:
    """Otherwise one call's deadline would apply to another call's records."""
    world = BatcherModel(loop, 5, 1 << 16, partitions=1)
    world.publish_many([1] * 3, timeout=5.0)
    world.publish_many([1] * 4)
    world.late(6.0)
    world.run_down()
    world.check()
    short, long = [call for _, call in world.calls]
    assert isinstance(short.exception(), DeadlineExceededError)
    assert [ack.count for ack in long.result()] == [4]


def test_a_record_that_is_too_large_fails_its_call_alone(loop: asyncio.AbstractEventLoop) -> None:
    world = BatcherModel(loop, 5, 1 << 16, partitions=1)
    world.publish_many([1] * 5)
    world.publish_many([1] * 5, poison=3)
    world.publish_many([1] * 5)
    world.publish(1)
    world.run_down()
    world.check()
    assert [type(call.exception()) for _, call in world.calls] == [
        type(None),
        RecordTooLargeError,
        type(None),
    ]
    stored = {value for log in world.broker.logs for value in log}
    for values, call in world.calls:
        if call.exception() is None:
            assert sum(ack.count for ack in call.result()) == len(values)
        assert len(stored.intersection(values)) == sum(POISON not in value for value in values)


def test_a_request_without_room_for_a_partition_leaves_its_batch_open(
    loop: asyncio.AbstractEventLoop, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("holdfast.client.publishing.batcher._MAX_REQUEST_BYTES", 1000)
    world = BatcherModel(loop, 5, 1 << 16, partitions=50)
    world.publish_many(list(range(1, 201)))
    used = len(world.topic.pending)
    first = world.batcher.next_request(world.topic)
    assert first is not None
    assert sum(batch.size for batch in first.batches) <= 1000
    world.wire.append(world.batcher.message(first))
    world.publish_many(list(range(1, 201)))
    assert not world.batcher.ready(world.topic), "what is left is not closed: it waits for more"
    world.run_down()
    world.check()
    counts = [len(batches) for batches in world.broker.batches]
    assert counts.count(2) == len(first.batches)
    assert counts.count(1) == used - len(first.batches)


def test_a_lost_send_is_reported_although_it_shares_a_batch_with_awaited_records(
    loop: asyncio.AbstractEventLoop,
) -> None:
    for with_send in (False, True):
        world = BatcherModel(loop, 5, 1 << 16, partitions=1)
        world.publish_many([1] * 3)
        world.publish(1)
        if with_send:
            world.send(1)
        world.late(60.0)
        assert [type(error) for error in world.lost] == [DeadlineExceededError] * with_send
        world.check()


@pytest.mark.parametrize("key", [0, 1])
def test_a_full_batch_of_a_call_does_not_wait_for_linger(loop: asyncio.AbstractEventLoop, key: int) -> None:
    """Also when nothing else waits, and a request is under way."""
    world = BatcherModel(loop, 5, 1 << 20, partitions=1)
    world.publish_many([1])
    world.pump(due=False)
    world.topic.armed = False  # as the producer leaves it
    world.full.clear()
    world.publish_many([key] * 1000)
    assert world.full == [world.topic]
    world.run_down()
    world.check()


def test_only_the_invalid_record_of_an_uncertain_batch_fails(loop: asyncio.AbstractEventLoop) -> None:
    world = ModelWithSchema(loop, 1, 1 << 16, 1)
    world.publish(1)
    world.publish(1, poison=True)
    world.publish(1)
    world.pump(True)
    world.cut()
    world.run_down()
    world.check()
    assert [type(each.exception()) for _, each in world.published] == [type(None), SchemaError, type(None)]
