"""The member alone changes its state, and alone says whether work on a record may begin."""

import ast
import re
from pathlib import Path

import pytest

import holdfast.client
from holdfast.client.consuming.record_states import Obstacle
from holdfast.v1 import bus_pb2
from tests.support.member_kit import Member

CLIENT = Path(holdfast.client.__file__).parent
DRIVERS = [
    *(CLIENT / "consuming" / f"{name}.py" for name in ("consumer", "group_stream", "link", "membership")),
    CLIENT / "handlers" / "starting.py",
    CLIENT.parent / "testing" / "member.py",
]


def test_no_driver_of_the_member_writes_its_fields():
    written = [
        f"{path.name}: {ast.unparse(node)}"
        for path in DRIVERS
        for node in ast.walk(ast.parse(path.read_text()))
        if isinstance(node, ast.Attribute | ast.Subscript) and not isinstance(node.ctx, ast.Load)
    ]
    assert [each for each in written if re.search(r"\b_?core\.", each)] == []


async def test_the_member_names_the_obstacle_of_a_record():
    member, now_us = Member(), 0
    member.link.core.leases.wall_us = lambda: now_us
    member.greet()
    definition = {"ordering": bus_pb2.ORDERING_KEY, "ack_timeout_ms": 30_000, "max_lease_ms": 1_000}
    member.hear(welcome={"heartbeat_ms": 10_000, "definition": definition})
    member.assign(0)
    member.hand(0, 0, 1, 2)
    first, second, third = (member.take_one()._replace(key=key) for key in (b"a", b"a", b"b"))
    assert member.obstacle(second) is None
    first.nack()
    assert (member.obstacle(second), member.obstacle(third)) == (Obstacle.OUT_OF_ORDER, None)
    now_us = 1_000_000
    assert member.obstacle(third) is Obstacle.OVERDUE
    now_us = 31_000_000
    assert member.obstacle(third) is Obstacle.UNCONFIRMED


async def test_a_record_that_was_taken_away_may_not_begin():
    member = Member()
    member.connect(0, 1)
    member.hand(0, 0)
    member.hand(1, 0)
    lost, kept = member.take_one(), member.take_one()
    member.assign(1)
    assert (member.obstacle(lost), member.obstacle(kept)) == (Obstacle.LOST, None)
    member.assign(0, 1)
    member.hand(0, 0)
    assert (member.obstacle(member.take_one()), member.obstacle(lost)) == (None, Obstacle.LOST)


@pytest.mark.parametrize("way", ["iterate", "take", "take_one"])
async def test_each_way_of_taking_gives_overdue_records_back(way):
    member, now_us = Member(), 0
    member.link.core.leases.wall_us = lambda: now_us
    member.greet()
    definition = {"ordering": bus_pb2.ORDERING_NONE, "ack_timeout_ms": 30_000, "max_lease_ms": 1_000}
    member.hear(welcome={"heartbeat_ms": 10_000, "definition": definition})
    member.assign(0)
    member.hand(0, 0, 1, 2)
    records = aiter(member)
    await anext(records)
    now_us = 1_000_000
    member.hand(0, 3, 4)
    if way == "take":
        assert [each.offset for each in await member.take(10)] == [3, 4]
    else:
        assert (await anext(records) if way == "iterate" else member.take_one()).offset == 3
    assert [each.offset for each in member.say().nacks] == [1, 2]


async def test_a_refused_nack_of_an_at_most_once_record_holds_no_later_record_back():
    member = Member()
    member.connect(0, semantics=bus_pb2.SEMANTICS_AT_MOST_ONCE, ordering=bus_pb2.ORDERING_KEY)
    member.hand(0, 0, 1)
    first, second = (member.take_one()._replace(key=b"a") for _ in range(2))
    first.nack()
    assert member.obstacle(second) is None
