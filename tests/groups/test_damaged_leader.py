"""A leader that fails calls at a damaged row tells its engine, so that another broker can lead."""

from __future__ import annotations

import pytest

from holdfast.rpc.node import feature_level
from holdfast.rpc.services.consume import receive, subscribe
from holdfast.storage.damage import DamagedRowError, damaged_row
from holdfast.storage.port import Table
from holdfast.v1 import bus_pb2, log_pb2
from tests.support.rpc_fakes import make_engine, make_node

DAMAGE = damaged_row(Table.CLUSTER, b"configuration")


def read_damaged(*_, **__):
    raise DAMAGE


@pytest.fixture
async def leader():
    """Yield a node, and the rows that its engine was told it needs."""
    engine, reported = make_engine(), []
    repair = engine.repair

    def record(damage, *rest, needed=False):
        if needed:
            reported.append(damage)
        repair(damage, *rest, needed=needed)

    engine.repair = record
    node = make_node(engine)
    yield node, reported
    node.groups.close()


async def test_an_operation_reports_a_damaged_level(leader, monkeypatch):
    node, reported = leader
    monkeypatch.setattr(feature_level, "applied_level", read_damaged)
    with pytest.raises(DamagedRowError):
        await node.submit(log_pb2.Op(delete_topic={"name": "t"}), 5, None)
    assert reported == [DAMAGE]


async def test_receive_reports_any_row_that_keeps_a_caller_out(leader, monkeypatch):
    node, reported = leader
    monkeypatch.setattr(receive, "check_member_start", read_damaged)
    request = bus_pb2.ReceiveRequest(group="g", definition={"topics": ["t"]})
    with pytest.raises(DamagedRowError):
        await receive.ReceiveService(node).receive(request, 5)
    assert reported == [DAMAGE]


async def test_subscribe_reports_any_row_that_keeps_a_member_out(leader, monkeypatch):
    node, reported = leader
    monkeypatch.setattr(subscribe, "check_member_start", read_damaged)
    start = bus_pb2.SubscribeStart(group="g", topics=["t"])
    with pytest.raises(DamagedRowError):
        await subscribe.SubscribeService(node)._lead(start, None, None).__aenter__()
    assert reported == [DAMAGE]
