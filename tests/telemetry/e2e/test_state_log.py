"""What real brokers log of their state."""

from __future__ import annotations

import asyncio
import logging
from contextlib import suppress
from pathlib import Path

import grpc
import pytest

import holdfast
from holdfast import RejectRecord
from holdfast.errors import OverloadedError
from holdfast.v1 import topics_pb2
from tests.support.brokers import Client, error_of, single, three
from tests.support.waiting import eventually


@pytest.fixture(autouse=True)
def _everything(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.INFO, "holdfast")


async def said(caplog: pytest.LogCaptureFixture, text: str, times: int = 1) -> logging.LogRecord:
    """The line with this text, once it is there so many times."""
    found = await eventually(
        lambda: [entry for entry in caplog.records if text in entry.getMessage()],
        lambda entries: len(entries) >= times,
    )
    assert len(found) == times
    return found[0]


async def fill(client: Client) -> str:
    """Publish until that is refused; the reason."""
    while True:
        try:
            await client.publish(bytes(500_000))
        except grpc.aio.AioRpcError as error:
            return error_of(error)[1]


async def publish_small(client: Client) -> None:
    """Publish a small record. After a refusal a leader refuses all until it has measured its space again."""
    async with asyncio.timeout(10):
        while b"small" not in client.acked:
            with suppress(grpc.aio.AioRpcError):
                await client.publish(b"small")


async def test_every_broker_names_the_leader_and_its_links(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    async with three(tmp_path) as (brokers, _):
        progress = brokers[0].bridge.progress
        line = await said(caplog, f"{progress.leader_id} leads in term {progress.term}", times=3)
        assert (vars(line)["leader"], vars(line)["term"]) == (progress.leader_id, progress.term)
        assert vars(await said(caplog, "link to n3 made", times=2))["peer"] == "n3"
        await brokers[2].stop()
        assert vars(await said(caplog, "link to n3 lost", times=2))["peer"] == "n3"


async def test_a_full_quota_is_logged_once_and_so_is_its_end(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    settings = {"quota_bytes": 64 << 20, "maintenance": {"interval_ms": 20}}
    async with single(tmp_path, **settings) as (_, client):
        assert await fill(client) == "STORAGE_FULL"
        line = await said(caplog, "publishes are refused for lack of space")
        assert vars(line)["quota"] == 64 << 20
        # Small ones still fit, which is no news.
        await publish_small(client)
        assert await fill(client) == "STORAGE_FULL"
        await client.topics.DeleteTopic(topics_pb2.DeleteTopicRequest(name="t"), timeout=10)
        await said(caplog, "there is space again: publishes are accepted")
        await said(caplog, "publishes are refused for lack of space")


async def test_the_first_dead_letter_of_a_group_is_logged(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    async with single(tmp_path) as (broker, _), holdfast.connect(broker.client_address) as bus:
        await bus.create_topic("orders")
        await bus.publish("orders", b"1")

        @bus.subscriber("orders", group="billing", dead_letter="billing.dead")
        async def bill(value: bytes) -> None:
            raise RejectRecord("no such customer")

        running = asyncio.ensure_future(bus.run(signals=False))
        line = await said(
            caplog, "group billing: 1 dead letter, orders[0]@0; `holdfast dead-letter list billing.dead`"
        )
        assert vars(line)["group"] == "billing"
        bus.stop()
        await running


async def test_one_search_finds_every_line_about_an_event(tmp_path, caplog):
    trace = "0af7651916cd43dd8448eb211c80319c"
    async with single(tmp_path) as (broker, _), holdfast.connect(broker.client_address) as bus:
        await bus.publish("t", b"1", headers={"traceparent": f"00-{trace}-b7ad6b7169203331-00"})

        @bus.subscriber("t", group="billing", dead_letter="t.dead")
        async def bill(value: bytes) -> None:
            raise RejectRecord("no such customer")

        running = asyncio.ensure_future(bus.run(signals=False))
        await said(caplog, "became a dead letter")
        await bus.redrive_dead_letters("t.dead")
        await said(caplog, "became a dead letter", 2)
        await bus.discard_dead_letters("t.dead")
        bus.stop()
        await running
    lines = [vars(line) for line in caplog.records]
    assert sorted(line["message"] for line in lines if line.get("trace_id") == trace) == [
        f"t[0]@0 of group billing became a dead letter in t.dead (trace {trace})",
        f"t[0]@0 of group billing was redriven from t.dead (trace {trace})",
        f"t[0]@1 of group billing became a dead letter in t.dead (trace {trace})",
        f"t[0]@1 of group billing was discarded from t.dead (trace {trace})",
    ]
    place = {"group": "billing", "topic": "t", "partition": 0, "offset": 0, "attempt": 1}
    assert [line["name"].split(".")[1] for line in lines if place.items() <= line.items()] == [
        "client",
        "rpc",
        "rpc",
    ]


async def test_publishes_beyond_a_quota_are_logged(tmp_path, caplog):
    async with (
        single(tmp_path) as (broker, _),
        holdfast.connect(broker.client_address, when_refused="fail") as bus,
    ):
        me = (await bus.check_access()).identity
        await bus.set_quota(me, bytes_per_second=1_000)
        await bus.publish("t", bytes(500_000))
        async with holdfast.connect(broker.client_address, when_refused="fail") as other:
            with pytest.raises(OverloadedError):
                await other.publish("t", b"x")
        line = await said(caplog, "publishes are refused (quota)")
        assert me in line.message
        assert "`holdfast quota set`" in line.message
