"""Consumers push back: real brokers, a consumer that stops and one that is back, the command line."""

from __future__ import annotations

import asyncio
import json
from contextlib import suppress
from pathlib import Path

import grpc
import pytest

import holdfast
from holdfast import BacklogLimit
from holdfast.errors import InvalidArgumentError
from holdfast.v1 import bus_pb2
from tests.support.brokers import Client, error_of, publish_request, retry_delay_ms, three
from tests.support.shell import Holdfast

#: Far more than is published between two looks of a broker at the group.
LIMIT = 1_000


async def publish(client: Client, records: int = 10) -> bus_pb2.PublishResponse:
    request = publish_request([b"x"] * records, "orders", takes_refusals=True)
    return await client.bus.Publish(request, timeout=30)


async def refusal(client: Client) -> grpc.aio.AioRpcError:
    """Publish until it is refused: a broker may show a moment late what another one has stored."""
    async with asyncio.timeout(30):
        while True:
            try:
                await publish(client, 1)
            except grpc.aio.AioRpcError as refused:
                return refused


async def welcome(client: Client) -> None:
    """Publish until nobody is waited for: see ``refusal``."""
    async with asyncio.timeout(30):
        while True:
            with suppress(grpc.aio.AioRpcError):
                if not (await publish(client, 1)).pause_ms:
                    return


@pytest.mark.release
async def test_a_consumer_that_stops_and_comes_back(tmp_path: Path) -> None:
    async with (
        three(tmp_path) as (_, clients),
        holdfast.connect(clients[0].address) as bus,
        asyncio.timeout(90),
    ):
        limit = BacklogLimit("ledger", max_records=LIMIT)
        made = await bus.create_topic("orders", partitions=2, backlog=[limit])
        assert made.backlog == (limit,)
        for _ in range(LIMIT // 50):
            assert not (await publish(clients[1], 100)).pause_ms, (
                "nobody consumes yet, so nobody is waited for"
            )

        async with bus.subscribe("orders", group="ledger") as subscription:
            records = aiter(subscription)
            for _ in range(2 * LIMIT):
                (await anext(records)).ack()
            await subscription.committed()
            # From here on the consumer is frozen.
            await welcome(clients[1])
            while (await publish(clients[1], 1)).pause_ms < 10:
                pass  # it is refused at last, if nobody asks for a pause
            for client in clients:
                refused = await refusal(client)
                code, reason, facts = error_of(refused)
                assert (code, reason) == ("RESOURCE_EXHAUSTED", "OVERLOADED")
                assert (facts["cause"], facts["group"], facts["topic"]) == ("backlog", "ledger", "orders")
                assert retry_delay_ms(refused) == 1_000
            (backlog,) = (await bus.topic("orders")).backlogs
            assert (backlog.group, backlog.state) == ("ledger", "limits")
            assert backlog.records >= LIMIT
            assert backlog.used >= 1
            await clients[0].publish(b"another topic")

            leader = (await bus.status()).leader_id
            await bus.transfer_leadership("n2" if leader == "n1" else "n1")
            for client in clients:
                assert error_of(await refusal(client))[2]["cause"] == "backlog", "every broker knows"

            # A producer that takes no refusals is kept waiting, and goes on once the consumer does.
            held = clients[0].bus.Publish(publish_request([b"held"], "orders"), timeout=60)
            async for record in subscription:
                record.ack()
                if record.value == b"held":
                    break
            assert (await held).acks
            await subscription.committed()
            await welcome(clients[1])


@pytest.mark.release
def test_the_command_line(holdfast: Holdfast) -> None:
    made = holdfast("topic", "create", "orders", "--backlog", "ledger=1000,5m", "--backlog", "mailer=1h")
    assert "producers wait when group ledger is 1,000 records or 5m behind" in made.stdout
    holdfast("group", "create", "ledger", "--topic", "orders")
    holdfast("topic", "update", "orders", "--retention", "7d")
    shown = holdfast("topic", "describe", "orders").stdout
    assert "group ledger is 1,000 records or 5m behind: the group has no members" in shown
    assert "group mailer is 1h behind: the group does not exist" in shown
    ledger, mailer = json.loads(holdfast("topic", "describe", "orders", "--json").stdout)["backlog"]
    assert (ledger["max_records"], ledger["max_lag_ms"], ledger["state"]) == (1_000, 300_000, "no members")
    assert (mailer["max_records"], mailer["state"], mailer["used"]) == (None, "no group", 0)
    assert "backlog" not in holdfast("topic", "update", "orders", "--backlog", "none").stdout
    for wrong in ("ledger", "=5", "ledger=0", "ledger=0s", "ledger=5,6", "ledger=soon", "ledger="):
        assert "GROUP=" in holdfast("topic", "update", "orders", "--backlog", wrong, status=2).stderr
    refused = holdfast("topic", "update", "orders", *["--backlog", "ledger=5"] * 2, status=1).stderr
    assert "two backlog limits for group 'ledger'" in refused


async def test_invalid_backlog_limits_are_refused(endpoint: str) -> None:
    async with holdfast.connect(endpoint) as bus:
        with pytest.raises(InvalidArgumentError, match="max_records"):
            BacklogLimit("g", -1)
        for wrong in (BacklogLimit("g"), "g=", 5):
            with pytest.raises(InvalidArgumentError):
                await bus.create_topic("wrong", backlog=[wrong])  # type: ignore[list-item]
