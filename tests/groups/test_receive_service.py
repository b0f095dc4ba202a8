"""Receive beside other calls, against an engine without consensus."""

from __future__ import annotations

import asyncio

from holdfast.rpc.services.consume.receive import ReceiveService
from holdfast.rpc.services.consume.receive_call import ReceiveCall
from holdfast.v1 import bus_pb2
from tests.support.rpc_fakes import make_engine, make_node


async def test_a_call_that_waits_for_its_grant_leases_from_receivers_that_are_kept(monkeypatch):
    node = make_node(make_engine())
    service = ReceiveService(node)
    used, waiting, granted = {}, asyncio.Event(), asyncio.Event()

    async def demand(needs):
        if any(need.name == "late" for need in needs):
            waiting.set()
            await granted.wait()

    async def run(call, until, replays, acks):
        used[call._request.group] = call._live

    node.policy.required, node.policy.demand = True, demand
    monkeypatch.setattr(ReceiveCall, "run", run)
    late = asyncio.create_task(service.receive(bus_pb2.ReceiveRequest(group="late"), 5))
    await waiting.wait()
    await service.receive(bus_pb2.ReceiveRequest(group="other"), 5)
    granted.set()
    await late
    # Settle looks there; it would refuse the nacks of records from any other object.
    assert service._groups.get("late") is used["late"]
    node.groups.close()
