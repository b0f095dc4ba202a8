"""The order in which a member's credits and acks reach its group."""

import asyncio
from unittest.mock import Mock

import pytest

from holdfast.cluster.delivery.settings import DeliverySettings
from holdfast.rpc.services.consume.member_session import MemberSession
from holdfast.v1 import bus_pb2


@pytest.mark.parametrize("cut_off", [False, True])
async def test_acks_that_wait_for_a_delivery_are_taken_once(cut_off: bool) -> None:
    host, session = Mock(), Mock(ended=None, clogged=False)
    stream = MemberSession(
        host,
        session,
        asyncio.Event(),
        Mock(),
        DeliverySettings(),
        records=False,
        repaired=Mock(),
        emit=None,
        egress=Mock(),
        access=Mock(),
    )

    async def requests():
        yield bus_pb2.SubscribeRequest(settle=bus_pb2.Settle(number=1, credits=5)).SerializeToString()

    listener = asyncio.create_task(stream.listen(requests()))
    await asyncio.sleep(0)
    host.live.settle.assert_not_called()
    if cut_off:
        listener.cancel()
        stream.close()
        host.live.settle.assert_called_once()
    await asyncio.wait([listener])
    host.live.credit.assert_called_once_with(session, 5)
    host.live.settle.assert_called_once_with(session, bus_pb2.Settle(number=1))
