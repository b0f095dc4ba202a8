"""An outcome counts for its own delivery, and never for a later delivery of the same record."""

import asyncio

import pytest

import holdfast
from holdfast.client.consuming.record_states import State
from holdfast.client.model.events import AckRefused
from holdfast.errors import HistoryChangedError
from holdfast.testing import embedded_broker
from holdfast.v1 import bus_pb2
from tests.support.member_kit import Member, Plain, sparse

CALLS = {"ack": (), "ack_through": (), "nack": (), "park": (), "reject": (), "release": (), "extend": (5,)}


def delivered(member, *offsets):
    member.hand(0, *offsets)
    return [member.take_one() for _ in offsets]


@pytest.mark.parametrize("ended_by", ["nack", "release", "timeout", "reconnection"])
@pytest.mark.parametrize("call", CALLS)
async def test_a_call_for_an_earlier_delivery_is_refused(call, ended_by, caplog):
    events = []
    member = Member(events.append)
    member.connect(0)
    (first,) = delivered(member, 0)
    if ended_by == "reconnection":
        member.cut()
        member.connect(0)
    elif ended_by != "timeout":
        getattr(first, ended_by)()
        member.say()
    (second,) = delivered(member, 0)
    getattr(member, call)(first, *CALLS[call])
    assert not any(each.HasField("settle") for each in member.requests())
    assert [each.error.reason for each in events if isinstance(each, AckRefused)] == ["LEASE_EXPIRED"]
    assert "orders[0]@0 was delivered again" in caplog.text
    assert (member.lease(first), member.lease(second)) == (None, (1, 7))
    second.ack()
    assert len(member.say().acks) == 1


async def test_a_record_names_its_member_and_a_copy_keeps_its_delivery():
    member = Member()
    member.connect(0)
    (first,), (second,) = delivered(member, 0), delivered(member, 0)
    assert first.subscription is second.subscription is member
    *_, unpacked, _ = first
    assert (unpacked, unpacked.group) == (member, member.group)
    assert [member.lease(each._replace(value=b"other")) for each in (first, second)] == [None, (1, 7)]


async def test_a_late_ack_through_leaves_the_retry_of_an_earlier_record_alone():
    member = Member()
    member.connect(0)
    failed, behind = delivered(member, 0, 1)
    failed.nack()
    (retry,) = delivered(member, 0)
    member.ack_through(behind)
    assert member.lease(retry) is not None


async def test_running_work_of_a_plain_subscriber_counts_after_a_reconnection():
    member = Plain()
    member.connect(0)
    (first,) = delivered(member, 0)
    member.cut()
    member.connect(0)
    member.hand(0, 0)
    first.ack()
    assert len(member.say().acks) == 1


@pytest.mark.parametrize("is_copy", [False, True])
async def test_an_ack_from_before_a_restore_does_not_settle_the_new_record_at_its_offset(is_copy):
    member, records = Member(), []
    for append_time_us in (1, 2):
        member.link.core.restored()
        member.connect(0)
        member.hear(delivery={"lease": 7, "sparse": [sparse(1, [0], append_time_us)]})
        record = member.take_one()
        records.append(record._replace(subscription=None) if is_copy else record)
        member.cut()
    assert [member.is_outdated(each) for each in records] == [True, False]
    member.link.core.records.disconnect()
    member.ack(records[0])
    assert member.link.core.records.partitions["orders", 0].records[0].state is State.CLAIMED
    member.link.carry_out()
    assert isinstance(member.link.dropped, HistoryChangedError)


async def test_a_record_of_an_earlier_member_is_settled_by_its_offset():
    earlier, member = Member(), Member()
    for each in (earlier, member):
        each.connect(0)
    (old,) = delivered(earlier, 1)
    delivered(member, 0), delivered(member, 1)
    member.ack(old)
    assert [each.base for each in member.say().acks] == [1]


async def test_a_second_ack_in_the_same_turn_changes_nothing():
    member = Member()
    member.connect(0)
    first, _, last = delivered(member, 0, 1, 2)
    first.ack(), first.ack(), last.ack()
    assert [list(each.runs) for each in member.say().acks] == [[0, 1, 1, 1]]
    assert member.link.core.records.open == 1


async def test_only_unsettled_records_are_remembered():
    member = Member()
    member.connect(0, ordering=bus_pb2.ORDERING_NONE)
    (first,), (second,) = delivered(member, 1_000), delivered(member, 1_000)
    for offset in range(1_000):
        delivered(member, offset)[0].ack()
    assert list(member.link.core.records.partitions["orders", 0].records) == [1_000]
    first.nack()
    assert member.lease(second) is not None


async def test_a_late_nack_in_a_blocking_client_makes_no_dead_letter_and_strands_no_record():
    retry = holdfast.Retry(attempts=2, initial=0.01)
    definition = holdfast.GroupDefinition(topics=["t"], ordering="partition", dead_letter="dead", retry=retry)

    def program(address):
        with holdfast.connect_sync(address, context="") as bus:
            for topic in ("t", "dead"):
                bus.create_topic(topic, partitions=1)
            bus.publish_many("t", ["a", "b", "c"])
            with bus.join("g", definition) as member:
                records, handled = iter(member), []
                first = next(records)
                assert isinstance(first.subscription, type(member))
                first.nack()
                for _ in range(3):
                    record = next(records)
                    first.nack()
                    record.ack()
                    handled.append((record.offset, record.attempt))
            assert handled == [(0, 2), (1, 1), (2, 1)]
            assert not list(bus.replay("dead", linearizable=True))

    async with embedded_broker() as address:
        await asyncio.to_thread(program, address)


@pytest.mark.parametrize("ordering", [bus_pb2.ORDERING_PARTITION, bus_pb2.ORDERING_NONE])
@pytest.mark.parametrize(
    ("is_sent", "is_granted", "fence", "is_reported"),
    [
        pytest.param(False, True, 0, False, id="the ack counts"),
        pytest.param(False, True, 1, True, id="the ack becomes a release"),
        pytest.param(False, False, 0, True, id="the lease has ended"),
        pytest.param(True, False, 0, False, id="the ack may be stored"),
    ],
)
async def test_an_ack_that_a_reconnection_voids_is_reported(
    ordering, is_sent, is_granted, fence, is_reported, caplog
):
    events = []
    member = Member(events.append)
    member.connect(0, ordering=ordering)
    (record,) = delivered(member, 0)
    record.ack()
    if is_sent:
        member.say()
    member.cut()
    claims = member.greet().holding
    member.hear(welcome={"definition": {"ordering": ordering}, "kept": claims if is_granted else []})
    member.hear(assignment={"partitions": [{"topic": "orders", "slot": 1, "fence": fence}]})
    member.requests()
    refused = [(each.first_offset, each.error.reason) for each in events if isinstance(each, AckRefused)]
    assert refused == [(0, "LEASE_EXPIRED")] * is_reported
    assert ("orders[0]@0 lost its lease" in caplog.text) == is_reported
