"""Settled records pass a waiting one up to a hard limit, and the brokers warn before a partition pauses."""

from __future__ import annotations

from typing import Any

from holdfast.cluster.commands import encode_op
from holdfast.common.offset_runs import ranges_from, runs_of_ranges
from holdfast.records import encode_batch
from holdfast.rpc.services.monitoring.scans import Scan, scan_groups
from holdfast.v1 import bus_pb2, log_pb2
from tests.support.live_kit import ROOM, Client, World, definition


def behind_a_parked_record(ordering: int) -> Client:
    world = World({"t": 1})
    member = Client(world, "a", definition=definition(ordering=ordering), credits=2_000_000)
    world.publish("t", 0, b"bad")
    world.run()
    member.nack(("t", 0, 0), bus_pb2.NACK_KIND_PARK)
    world.settle_down()
    return member


def pass_records(member: Client, records: int, key: bytes = b"") -> int:
    """Append records, acknowledge those that are delivered, and return their number."""
    world, passed = member.world, 0
    batch = encode_batch([b""] * 10_000, [key] * 10_000)
    op = log_pb2.AppendOp(topic_id=world.topics["t"])
    op.batches.add(partition=0, count=10_000, length=len(batch))
    for _ in range(records // 10_000):
        world.do(encode_op(log_pb2.Op(append=op), [batch]))
        world.leader.touch([(world.topics["t"], 0)])
        while fetched := world.read(lambda reader: world.leader.fetch(reader, member.session, ROOM)):
            ranges = [(it.first, it.last + 1) for _, slices in fetched.whole for it in slices]
            ranges += [each for part in fetched.sparse for each in ranges_from(part.offsets)]
            if ranges:
                base, runs = runs_of_ranges(ranges)
                member.settle(acks=[bus_pb2.OffsetRuns(slot=member.slot("t", 0), base=base, runs=runs)])
            passed += fetched.records
        world.settle_down()
    return passed


def warning(world: World) -> str:
    scan: Scan[Any] = Scan()
    list(scan_groups(world.store, scan))
    return scan.near_pauses.get("g", "")


def test_a_million_records_pass_with_a_warning_at_half() -> None:
    member = behind_a_parked_record(bus_pb2.ORDERING_NONE)
    assert pass_records(member, 490_000) == 490_000
    assert not warning(member.world)
    member.world.lead()
    member.connect()
    member.world.settle_down()
    assert pass_records(member, 10_000) == 10_000
    assert "500,000 records of t[0] have passed the unsettled offset 0" in warning(member.world)
    assert pass_records(member, 510_000) == 499_999


def test_only_the_records_behind_a_key_count_towards_the_default() -> None:
    member = behind_a_parked_record(bus_pb2.ORDERING_KEY)
    assert pass_records(member, 30_000, b"bad") == 0
    assert pass_records(member, 500_000) == 500_000
    assert "30,001 records of t[0] are held back (max_unacked)" in warning(member.world)
    pass_records(member, 20_000, b"bad")
    assert pass_records(member, 10_000) == 0
