"""Certificates, authorities and tokens that are renewed on disk while a client runs."""

from __future__ import annotations

import asyncio
import logging
from pathlib import Path

import pytest

import holdfast
from holdfast.certificates import Authority
from holdfast.client.options import ClientOptions
from holdfast.client.transport import connection
from holdfast.client.transport.credentials import Credentials
from holdfast.common import tokens
from holdfast.errors import OutcomeUnknownError, UnauthenticatedError
from tests.client.tls_kit import options, server_credentials
from tests.support.fake_bus import FakeCluster
from tests.support.waiting import eventually


@pytest.fixture(autouse=True)
def _look_often(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(connection, "_FILES_SECONDS", 0.01)


async def test_no_publish_fails_and_subscriptions_go_on(tmp_path: Path) -> None:
    authority = Authority.create()
    issued = [authority.issue_client("billing") for _ in range(4)]
    mine = issued[0].write(tmp_path / "me")
    credentials = server_credentials(authority.issue_broker("n1"), authority)
    events: list[holdfast.SubscriptionEvent] = []
    async with (
        FakeCluster(2, credentials=credentials) as cluster,
        holdfast.connect(cluster.endpoints, **options(mine)) as bus,
    ):
        await bus.create_topic("t")
        stop = asyncio.Event()

        async def publish() -> int:
            count = 0
            while not stop.is_set():
                await bus.publish("t", b"%d" % count)
                count += 1
            return count

        await bus.create_topic("before")
        await bus.publish_many("before", [b"%d" % n for n in range(40)])
        subscription = bus.subscribe("before", group="g", max_in_flight=5, on_event=events.append)
        publishing = asyncio.create_task(publish())
        received = aiter(subscription)
        for renewed in issued[1:]:
            renewed.replace(mine)
            # Status calls, publishes and the subscription: all go on, and brokers see the new certificate.
            while renewed.cert not in cluster.certificates:
                await bus.status()
            for _ in range(10):
                (await anext(received)).ack()
        stop.set()
        count = await publishing
        assert cluster.values("t") == [[b"%d" % n for n in range(count)]]
        assert not [event for event in events if isinstance(event, holdfast.Disconnected)]
        # Channels with old certificates end with their last call: here, with the publishers' and this one.
        await subscription.close()
        endpoints = bus._connected.endpoints
        await eventually(
            lambda: not any(endpoint._channels._old or endpoint._channels._ends for endpoint in endpoints)
        )


async def test_a_new_authority(tmp_path: Path) -> None:
    old, new = Authority.create("old"), Authority.create("new")
    ca = tmp_path / "ca.crt"
    ca.write_bytes(old.cert)
    cluster = FakeCluster(credentials=server_credentials(old.issue_broker("n1")))
    async with cluster, holdfast.connect(cluster.endpoints, ca=ca) as bus:
        await bus.create_topic("t")
        ca.write_bytes(old.cert + new.cert)
        await bus.publish("t", b"1")
        # The broker comes back with a certificate of the new one.
        await cluster.nodes[0].stop()
        cluster.credentials = server_credentials(new.issue_broker("n1"))
        await cluster.nodes[0].start()
        await bus.publish("t", b"2")
        assert cluster.values("t") == [[b"1", b"2"]]


async def test_a_refused_token_file_is_read_again(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(connection, "_FILES_SECONDS", 3600)  # it is the refusal that has it read
    first, second = tokens.make(), tokens.make()
    authority = Authority.create()
    (tmp_path / "ca").write_bytes(authority.cert)
    file = tmp_path / "token"
    file.write_text(first)
    cluster = FakeCluster(credentials=server_credentials(authority.issue_broker("n1")))
    cluster.tokens = {first}
    async with cluster, holdfast.connect(cluster.endpoints, ca=tmp_path / "ca", token_file=file) as bus:
        await bus.create_topic("t")
        await bus.publish("t", b"1")
        file.write_text(second)
        cluster.tokens = {second}
        assert (await bus.topic("t")).name == "t"
        await cluster.nodes[0].stop()
        await cluster.nodes[0].start()
        await bus.publish("t", b"2")
        # Without another one in the file that is the end of it, and soon.
        cluster.tokens = set()
        with pytest.raises(UnauthenticatedError):
            await bus.topic("t")
        await cluster.nodes[0].stop()
        await cluster.nodes[0].start()
        async with asyncio.timeout(20):
            # It may have left on the stream that broke.
            with pytest.raises((UnauthenticatedError, OutcomeUnknownError), match="does not count"):
                await bus.publish("t", b"3")
            subscription = bus.subscribe("t", group="g")
            with pytest.raises(UnauthenticatedError):
                await anext(aiter(subscription))
            await subscription.close()
        # It works again as soon as there is one.
        third = tokens.make()
        cluster.tokens = {third}
        file.write_text(third)
        await bus.publish("t", b"4")
        assert cluster.values("t") == [[b"1", b"2", b"4"]]


async def test_an_open_client_waits_a_bounded_time_for_a_late_token(
    tmp_path, monkeypatch, caplog, client_count
) -> None:
    first, second = tokens.make(), tokens.make()
    authority = Authority.create()
    (tmp_path / "ca").write_bytes(authority.cert)
    file = tmp_path / "token"
    file.write_text(first)
    cluster = FakeCluster(credentials=server_credentials(authority.issue_broker("n1")))
    cluster.tokens, cluster.refusal = {first}, "the token has expired"
    async with (
        cluster,
        holdfast.connect(cluster.endpoints, ca=tmp_path / "ca", token_file=file, timeout=60) as bus,
    ):
        await bus.create_topic("t")
        await bus.create_topic("before")
        await bus.publish("before", b"1")
        cluster.tokens = {second}
        async with bus.subscribe("before", group="g") as subscription:
            work = asyncio.gather(bus.publish("t", b"1"), anext(aiter(subscription)))
            await eventually(lambda: work.done() or "waits up to" in caplog.text)
            file.write_text(second)
            assert (await work)[1].value == b"1"
        assert caplog.text.count(f"waits up to 60 s for {file} to be renewed") == 1
        assert client_count("holdfast.client.renewal_waits") == 1
        monkeypatch.setattr("holdfast.client.transport.credentials.RENEWAL_SECONDS", 0.05)
        cluster.tokens = set()
        with pytest.raises(UnauthenticatedError, match="expired"):
            await bus.topic("t")
        with pytest.raises(UnauthenticatedError):
            await holdfast.connect(cluster.endpoints, ca=tmp_path / "ca", token_file=file).start()


def test_a_half_written_renewal_is_not_used(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    authority = Authority.create()
    old, new = authority.issue_client("a"), authority.issue_client("a")
    mine = old.write(tmp_path / "me")
    credentials = Credentials(ClientOptions(**options(mine)))
    before = credentials.channel
    (mine / "tls.key").write_bytes(new.key)
    with caplog.at_level(logging.WARNING):
        credentials.renew()
        assert not caplog.records, "the certificate may follow at once"
        for _ in range(3):
            credentials.renew()
    assert credentials.channel is before
    assert [record.levelname for record in caplog.records] == ["WARNING"]
    assert "belongs to another certificate" in caplog.text
    (mine / "tls.crt").write_bytes(new.cert)
    credentials.renew()
    assert credentials.channel is not before
    present = credentials.channel
    credentials.renew()
    assert credentials.channel is present
