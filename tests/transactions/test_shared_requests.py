"""A transaction that waits for a shared request survives a change of brokers."""

from __future__ import annotations

import asyncio
from unittest.mock import Mock

import pytest

from holdfast.client.transport.endpoint import Endpoint
from holdfast.client.transport.history import KnownHistory
from holdfast.client.transport.shared_requests import SharedRequests
from holdfast.errors import UnavailableError
from holdfast.v1 import bus_pb2


async def test_an_unsent_transaction_is_retried_when_its_broker_leaves() -> None:
    history = KnownHistory()
    endpoint = Endpoint("leaving:1", Mock(), Mock(), history)
    sending = asyncio.create_task(SharedRequests(history).send(endpoint, bus_pb2.TransactRequest(), 60))
    await endpoint.close()
    with pytest.raises(UnavailableError):
        await sending
