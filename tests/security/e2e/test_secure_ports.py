"""The ports for TLS of real brokers: who gets in, where they are sent, and renewed certificates."""

from __future__ import annotations

import asyncio
import ssl
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from pathlib import Path

import grpc
import pytest

from holdfast.certificates import Authority, Issued
from holdfast.errors import ConfigurationError
from holdfast.rpc.node import descriptors
from holdfast.rpc.node.caller import Port
from holdfast.rpc.process import server
from holdfast.rpc.process.broker import Broker
from holdfast.rpc.services.consume.subscribe import SubscribeService
from holdfast.rpc.settings import make
from holdfast.v1 import bus_pb2, cluster_pb2, groups_pb2, groups_pb2_grpc, monitoring_pb2, monitoring_pb2_grpc
from tests.support.brokers import Client, error_of
from tests.support.secure import AUTHORITY, BILLING, client, credentials, single, three, tls
from tests.support.waiting import eventually

pytestmark = pytest.mark.not_with_secure("has certificates of its own")


def now(**more: int) -> datetime:
    return datetime.now(UTC) + timedelta(**more)


@pytest.mark.parametrize("port", list(Port))
async def test_each_port_serves(tmp_path: Path, port: Port) -> None:
    async with single(tmp_path) as broker:
        caller = client(broker, port, BILLING if port is Port.CERTIFICATE else None)
        await caller.create_topic()
        await caller.check()
        await caller.close()


async def test_tls_only_closes_the_plain_port(tmp_path: Path) -> None:
    async with single(tmp_path, tls={"only": True}) as broker:
        plain, secure = client(broker, Port.PLAIN), client(broker, Port.TLS)
        with pytest.raises(grpc.aio.AioRpcError) as caught:
            await plain.create_topic()
        assert caught.value.code() is grpc.StatusCode.UNAVAILABLE
        await secure.create_topic()
        await plain.close()
        await secure.close()


@pytest.mark.parametrize(
    "of",
    [
        None,
        Authority.create("Stranger").issue_client("billing"),
        AUTHORITY.issue_client("billing", begins=now(days=-9), ends=now(days=-2)),
        AUTHORITY.issue_client("billing", begins=now(days=2)),
    ],
    ids=["without", "foreign", "expired", "early"],
)
async def test_callers_without_a_trusted_certificate_are_refused(tmp_path: Path, of: Issued | None) -> None:
    async with single(tmp_path) as broker:
        caller = Client(broker.address_of(Port.CERTIFICATE), credentials(of))
        with pytest.raises(grpc.aio.AioRpcError) as caught:
            await caller.create_topic()
        assert caught.value.code() is grpc.StatusCode.UNAVAILABLE
        await caller.close()


@pytest.mark.parametrize("port", list(Port))
async def test_status_lists_the_addresses_for_the_callers_kind_of_port(tmp_path: Path, port: Port) -> None:
    async with three(tmp_path) as brokers:
        follower = next(each for each in brokers if each.bridge.progress.leader_id != each.settings.node_id)
        caller = client(follower, port, BILLING if port is Port.CERTIFICATE else None)
        status = await caller.cluster.GetStatus(cluster_pb2.GetStatusRequest(), timeout=10)
        own = {broker.settings.node_id: broker.address_of(port) for broker in brokers}
        assert {member.node_id: member.client_address for member in status.members} == own
        assert status.leader_address == own[status.leader_id]
        # Passed on to the leader, which answers in its place.
        moved = await caller.cluster.TransferLeadership(
            cluster_pb2.TransferLeadershipRequest(node_id=status.leader_id), timeout=10
        )
        assert {member.node_id: member.client_address for member in moved.members} == own
        await caller.close()


async def test_a_refusal_names_the_leader_at_the_callers_port(tmp_path: Path) -> None:
    async with three(tmp_path) as brokers:
        follower = next(each for each in brokers if each.bridge.progress.leader_id != each.settings.node_id)
        caller = client(follower, Port.TLS)
        await caller.create_topic()
        request = bus_pb2.SubscribeRequest(start=bus_pb2.SubscribeStart(group="g", topics=["t"]))
        call = caller.bus.Subscribe(iter([request]), timeout=10, metadata=(("holdfast-forwarded-by", "n9"),))
        with pytest.raises(grpc.aio.AioRpcError) as caught:
            async for _ in call:
                pass
        code, reason, facts = error_of(caught.value)
        leader = next(each for each in brokers if each.settings.node_id == facts["leader"])
        assert (code, reason) == ("UNAVAILABLE", "NO_LEADER")
        assert facts["leader_address"] == leader.address_of(Port.TLS)
        await caller.close()


async def test_followers_reach_leaders_that_have_no_certificate_yet(tmp_path: Path) -> None:
    async with three(tmp_path, plain=("n2",)) as brokers, asyncio.timeout(60):
        secure = client(brokers[0], Port.TLS)
        groups = groups_pb2_grpc.GroupsStub(secure.channel)
        await secure.create_topic()
        await secure.publish(b"1")
        for leader in ("n2", "n3", "n2"):
            request = cluster_pb2.TransferLeadershipRequest(node_id=leader)
            while brokers[0].bridge.progress.leader_id != leader:
                with suppress(grpc.aio.AioRpcError):  # the old leader may be given up before it answers
                    await secure.cluster.TransferLeadership(request, timeout=10)
            found = None
            while found is None:
                try:
                    found = await groups.FindRecord(groups_pb2.FindRecordRequest(topic="t"), timeout=10)
                except grpc.aio.AioRpcError as error:
                    # A broker can be without a leader for a moment after a change of leader.
                    if "no leader is known" not in error.details():
                        raise
            assert found.place.topic == "t"
        await secure.close()


async def test_new_connections_see_the_renewed_certificate(tmp_path: Path) -> None:
    async with single(tmp_path) as broker:
        port = int(broker.address_of(Port.TLS).rpartition(":")[2])
        old = await asyncio.to_thread(ssl.get_server_certificate, ("127.0.0.1", port))
        caller = client(broker, Port.TLS)
        await caller.create_topic()
        new = AUTHORITY.issue_broker("n1")
        new.replace(tmp_path / "tls")
        seen = await asyncio.to_thread(ssl.get_server_certificate, ("127.0.0.1", port))
        assert seen.split() == new.cert.decode().split() != old.split()
        await caller.check()
        await caller.close()


async def test_forwarded_calls_survive_a_certificate_renewal(tmp_path: Path) -> None:
    async with three(tmp_path) as brokers, asyncio.timeout(60):
        follower = next(each for each in brokers if each.bridge.progress.leader_id != each.settings.node_id)
        node = follower.settings.node_id
        caller = client(follower, Port.TLS)
        await caller.create_topic()
        start = bus_pb2.SubscribeStart(group="g", topics=["t"], credits=10)
        call = caller.bus.Subscribe()
        await call.write(bus_pb2.SubscribeRequest(start=start))
        assert (await call.read()).HasField("assignment")
        services = follower._services
        assert services is not None
        pipe = services[SubscribeService]._pipe._channel
        first = pipe._channel
        AUTHORITY.issue_broker(node).replace(tmp_path / node / "tls")
        other = caller.bus.Subscribe()
        await other.write(bus_pb2.SubscribeRequest(start=bus_pb2.SubscribeStart(group="h", topics=["t"])))
        assert (await other.read()).HasField("assignment")
        assert pipe._channel is not first
        await caller.publish(b"1")
        while not (message := await call.read()).HasField("delivery"):
            pass
        assert message.delivery.records[0].value == b"1"
        call.cancel()
        await eventually(lambda: not pipe._retired)
        other.cancel()
        await caller.close()


#: What HTTP/2 begins with, and the empty settings of a client.
PREFACE, SETTINGS = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n", b"\0\0\0\4\0\0\0\0\0"


def stranger(port: Port, folder: Path) -> ssl.SSLContext | None:
    """What somebody needs to finish a handshake of TLS at a port."""
    if port is Port.PLAIN:
        return None
    context = ssl.create_default_context(cafile=folder / "ca.crt")
    context.set_alpn_protocols(["h2"])
    if port is Port.CERTIFICATE:
        context.load_cert_chain(folder / "tls.crt", folder / "tls.key")
    return context


async def test_a_silent_connection_is_closed(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    # The test's own handshakes must end within this timeout, also on a busy machine.
    shorter = {"grpc.server_handshake_timeout_ms": 3_000, "grpc.max_connection_idle_ms": 500}
    monkeypatch.setattr(server, "OPTIONS", tuple((dict(server.OPTIONS) | shorter).items()))
    me = BILLING.write(tmp_path / "me")
    async with single(tmp_path) as broker, asyncio.timeout(60):
        opened = []
        for port in Port:
            host, _, number = broker.address_of(port).rpartition(":")
            half = PREFACE[:9] if port is Port.PLAIN else b"\x16\x03\x01\x02\x00\x01"
            for context, said in (
                (None, b""),
                (None, half),
                (stranger(port, me), b""),
                (stranger(port, me), PREFACE),
                (stranger(port, me), PREFACE + SETTINGS),
            ):
                reader, writer = await asyncio.open_connection(host, int(number), ssl=context)
                writer.write(said)
                opened.append((reader, writer))
        for reader, writer in opened:
            with suppress(ConnectionError):
                await reader.read()  # returns when the broker has closed it
            writer.close()


async def test_clients_that_were_idle_for_long_go_on(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    shorter = {"grpc.max_connection_idle_ms": 100}
    monkeypatch.setattr(server, "OPTIONS", tuple((dict(server.OPTIONS) | shorter).items()))
    async with single(tmp_path) as broker, asyncio.timeout(60):
        caller = client(broker, Port.TLS)
        await caller.create_topic()
        for number in range(3):
            while caller.channel.get_state() is grpc.ChannelConnectivity.READY:
                await asyncio.sleep(0.02)
            await caller.publish(b"%d" % number)
        await caller.close()


async def test_connections_are_bounded_in_number(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """All ports together leave the broker the descriptors that it needs itself."""
    monkeypatch.setattr(descriptors, "limit", lambda: descriptors.RESERVE + 30)
    async with single(tmp_path) as broker, asyncio.timeout(60):
        caller = client(broker, Port.TLS)
        await caller.create_topic()
        silent = []
        for port in Port:
            host, _, number = broker.address_of(port).rpartition(":")
            silent += [await asyncio.open_connection(host, int(number)) for _ in range(20)]
        ended = [asyncio.create_task(reader.read()) for reader, _ in silent]
        while sum(task.done() for task in ended) < 31:  # long before their time for the handshake is over
            await asyncio.sleep(0.01)
        await caller.check()
        for task, (_, writer) in zip(ended, silent, strict=True):
            task.cancel()
            writer.close()
        await asyncio.gather(*ended, return_exceptions=True)
        await caller.close()


async def test_the_doctor_sees_the_share_of_one_port(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(descriptors, "limit", lambda: descriptors.RESERVE + 30_000)
    async with single(tmp_path) as broker:
        monkeypatch.setattr(descriptors, "in_use", lambda: 10_000)
        caller = client(broker, Port.TLS)
        stub = monitoring_pb2_grpc.MonitoringStub(caller.channel)
        activity = await stub.GetActivity(monitoring_pb2.GetActivityRequest())
        await caller.close()
    assert [each.value for each in activity.readings if each.name == "open_files"] == [
        pytest.approx(1, abs=0.1)
    ]


async def test_a_listen_address_of_another_machine_is_refused(tmp_path: Path) -> None:
    files = tls(tmp_path / "tls", AUTHORITY.issue_broker("n1"))
    with pytest.raises(ConfigurationError, match=r"cannot listen on 203\.0\.113\.1"):
        await Broker(
            make(listen="203.0.113.1:0", insecure=True, data_dir=tmp_path / "data", tls=files)
        ).start()


async def test_bad_files_keep_a_broker_from_starting(tmp_path: Path) -> None:
    files = tls(tmp_path / "tls", AUTHORITY.issue_broker("n2"))
    with pytest.raises(ConfigurationError, match="asks for n1"):
        await Broker(make(listen="127.0.0.1:0", data_dir=tmp_path / "data", tls=files)).start()
    assert not (tmp_path / "data").exists()
