"""Clients and brokers that do not trust each other: the error says why, and who can mend it."""

from __future__ import annotations

import asyncio
import socket
import ssl
import time
from dataclasses import dataclass
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

import holdfast
from holdfast.certificates import Authority, Issued
from holdfast.client.options import ClientOptions
from holdfast.client.transport import trust
from holdfast.client.transport.broker_search import BrokerSearch
from holdfast.client.transport.credentials import Credentials
from holdfast.client.transport.trust import explain_refusal, is_about_trust
from holdfast.common import tokens
from holdfast.contexts.credential_files import read_credentials
from holdfast.errors import (
    ConfigurationError,
    InvalidArgumentError,
    TlsError,
    UnauthenticatedError,
    UnavailableError,
)
from tests.client.tls_kit import EARLY, EXPIRED, options, self_signed, server_credentials, with_intermediate
from tests.support.clocks import skip_time
from tests.support.fake_bus import FakeCluster
from tests.support.manual_clock import ManualClock


@dataclass
class Certificates:
    """An authority, a broker's certificate, and the folder of a client's."""

    authority: Authority
    broker: Issued
    me: Path
    folder: Path

    def token_port(self) -> FakeCluster:
        return FakeCluster(credentials=server_credentials(self.broker))

    def certificate_port(self) -> FakeCluster:
        return FakeCluster(credentials=server_credentials(self.broker, self.authority))

    def client(self, name: str, authority: Authority | None = None, **validity: Any) -> dict[str, Any]:
        issued = (authority or self.authority).issue_client("billing", **validity)
        return options(issued.write(self.folder / name)) | {"ca": self.me / "ca.crt"}


@pytest.fixture
def world(tmp_path: Path) -> Certificates:
    authority = Authority.create("ours")
    me = authority.issue_client("billing").write(tmp_path / "me")
    return Certificates(authority, authority.issue_broker("n1"), me, tmp_path)


async def refused(cluster: FakeCluster | SimpleNamespace, **given: Any) -> str:
    """Fail to connect for good, at once; the error."""
    began = time.monotonic()
    with pytest.raises(TlsError) as caught:
        await holdfast.connect(cluster.endpoints, connect_timeout=60, **given).start()
    assert time.monotonic() - began < 30, "it waited for what does not come"
    assert isinstance(caught.value, UnavailableError)
    assert not caught.value.retriable
    return str(caught.value)


async def test_a_certificate_or_a_token_authenticates_the_caller(world: Certificates) -> None:
    token = tokens.make()
    async with (
        world.certificate_port() as cluster,
        holdfast.connect(cluster.endpoints, **options(world.me)) as bus,
    ):
        await bus.create_topic("t")
        assert (await bus.publish("t", b"x")).offset == 0
    async with world.token_port() as cluster:
        cluster.tokens = {token}
        (world.folder / "token").write_text(f"{token}\n")
        for given in ({"token": token}, {"token_file": world.folder / "token"}):
            async with holdfast.connect(cluster.endpoints, ca=world.me / "ca.crt", **given) as bus:
                await bus.create_topic("t")
                await bus.publish("t", b"x")
        with pytest.raises(UnauthenticatedError, match="does not count"):
            await holdfast.connect(cluster.endpoints, ca=world.me / "ca.crt", token=tokens.make()).start()


@pytest.mark.parametrize("host", ["127.0.0.1", "localhost"])
@pytest.mark.parametrize("is_listed", [True, False])
async def test_a_certificate_that_lacks_its_intermediate_gets_the_cure(
    tmp_path: Path, host, is_listed
) -> None:
    root, intermediate = with_intermediate()
    issued = intermediate.issue_client("billing")
    given = options(issued.write(tmp_path / "me"))
    given["ca"].write_bytes(intermediate.cert * is_listed + root.cert)
    async with FakeCluster(credentials=server_credentials(root.issue_broker("n1"), root)) as cluster:
        address = f"{host}:{cluster.endpoints[0].rpartition(':')[2]}"
        said = await refused(SimpleNamespace(endpoints=address), **given)
        assert "append that authority's certificate" in said
        assert ("it was reached" in said and "'intermediate'" in said) is is_listed
        given["cert"].write_bytes(issued.cert + intermediate.cert)
        async with holdfast.connect(address, **given) as bus:
            await bus.create_topic("t")


async def test_a_broker_that_trusts_the_intermediate_is_not_blamed(tmp_path: Path) -> None:
    root, intermediate = with_intermediate()
    given = options(intermediate.issue_client("billing").write(tmp_path / "me"))
    given["ca"].write_bytes(both := intermediate.cert + root.cert)
    credentials = server_credentials(root.issue_broker("n1"), SimpleNamespace(cert=both))
    async with FakeCluster(credentials=credentials) as cluster:
        assert not await trust.TrustCheck(cluster.endpoints[0], Credentials(ClientOptions(**given)))._look()


async def test_the_error_for_a_wrong_port_names_the_right_one(world: Certificates) -> None:
    token = {"ca": world.me / "ca.crt", "token": tokens.make()}
    async with world.token_port() as cluster:
        port = int(cluster.endpoints[0].rpartition(":")[2])
        said = await refused(cluster)
        assert "wants TLS" in said
        assert "cert" not in said
        assert f":{port - 2}" in said
    async with world.certificate_port() as cluster:
        port = int(cluster.endpoints[0].rpartition(":")[2])
        said = await refused(cluster)
        assert "wants TLS" in said
        assert "(cert, key)" in said
        assert f":{port - 3}" in said
        said = await refused(cluster, **token)
        assert "wants a client's certificate" in said
        assert f":{port - 1}" in said
    async with FakeCluster() as cluster:
        port = int(cluster.endpoints[0].rpartition(":")[2])
        for given, above in ((token, 2), (options(world.me), 3)):
            said = await refused(cluster, **given)
            assert "speaks plain text" in said
            assert f":{port + above}" in said


async def test_the_error_for_the_peer_port_names_the_client_port(world: Certificates) -> None:
    folder = world.broker.write(world.folder / "broker")
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH, cafile=folder / "ca.crt")
    context.load_cert_chain(folder / "tls.crt", folder / "tls.key")
    context.verify_mode = ssl.CERT_REQUIRED
    met: list[asyncio.StreamWriter] = []
    server = await asyncio.start_server(lambda _, writer: met.append(writer), "127.0.0.1", 0, ssl=context)
    async with server:
        port = server.sockets[0].getsockname()[1]
        broker = SimpleNamespace(endpoints=[f"127.0.0.1:{port}"])
        for given, above in (({}, 0), ({"ca": world.me / "ca.crt"}, 2), (options(world.me), 3)):
            said = await refused(broker, **given)
            assert "this port is for other brokers" in said
            assert f":{port - 1 + above}" in said
        for writer in met:
            writer.transport.abort()


async def test_a_client_certificate_that_the_broker_refuses(world: Certificates) -> None:
    async with world.certificate_port() as cluster:
        assert "expired on" in await refused(cluster, **world.client("old", **EXPIRED))
        assert "not valid before" in await refused(cluster, **world.client("early", **EARLY))
        said = await refused(cluster, **world.client("foreign", Authority.create("theirs")))
        assert "does not accept" in said
        assert "'theirs'" in said
        alone = options(self_signed().write(world.folder / "alone")) | {"ca": world.me / "ca.crt"}
        assert "which is self-signed" in await refused(cluster, **alone)


async def test_a_broker_certificate_that_the_client_refuses(world: Certificates) -> None:
    theirs = Authority.create("theirs")
    ca = {"ca": world.me / "ca.crt"}
    for issued, expected in (
        (world.authority.issue_broker("n1", **EXPIRED), "expired on .* renew it on the broker"),
        (world.authority.issue_broker("n1", **EARLY), "not valid before"),
        (theirs.issue_broker("n1"), "signed by the authority 'theirs'"),
        (self_signed(), "self-signed"),
        (world.authority.issue_client("n1"), "is not trusted: .*purpose"),
    ):
        async with FakeCluster(credentials=server_credentials(issued)) as cluster:
            said = await refused(cluster, **ca)
            with pytest.raises(TlsError, match=expected):
                raise TlsError(said)


async def test_the_error_for_a_wrong_host_name_lists_the_valid_names(
    world: Certificates, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("holdfast.certificates.authority._OWN_MACHINE", ())
    issued = world.authority.issue_broker("n1", ["bus.example.com"])
    async with FakeCluster(credentials=server_credentials(issued)) as cluster:
        said = await refused(cluster, ca=world.me / "ca.crt")
    assert "only the name is wrong" in said
    assert "for n1, bus.example.com, and the client calls 127.0.0.1" in said


def test_the_words_of_grpcio_1_76_for_a_wrong_name_are_recognised() -> None:
    assert is_about_trust(
        "failed to connect to all addresses; last error: Peer name 127.0.0.1 is not in peer certificate"
    )


async def test_a_refused_connection_is_retried_until_the_timeout(
    world: Certificates, monkeypatch: pytest.MonkeyPatch
) -> None:
    failed = BrokerSearch._failed

    def run_out_of_time(*arguments: Any) -> None:
        """The error can name the refusal only if the time ends after it."""
        failed(*arguments)
        skip_time(60)

    monkeypatch.setattr(BrokerSearch, "_failed", run_out_of_time)
    with socket.socket() as away:
        away.bind(("127.0.0.1", 0))
        address = f"127.0.0.1:{away.getsockname()[1]}"
        with pytest.raises(UnavailableError, match="Connection refused") as caught:
            await holdfast.connect(address, connect_timeout=60, **options(world.me)).start()
    assert caught.value.retriable


async def test_the_check_of_a_silent_server_times_out(monkeypatch: pytest.MonkeyPatch) -> None:
    clock = ManualClock()
    monkeypatch.setattr(asyncio.get_running_loop(), "time", clock)
    met: list[asyncio.StreamWriter] = []

    def stay_silent(_: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Time passes only here, so that no look ends before it has connected."""
        met.append(writer)
        clock.now += trust._LOOK_SECONDS

    server = await asyncio.start_server(stay_silent, "127.0.0.1", 0)
    async with server:
        port = server.sockets[0].getsockname()[1]
        check = trust.TrustCheck(f"127.0.0.1:{port}", Credentials(ClientOptions()))
        for _ in range(3):
            assert await check.fault() == ""
        assert len(met) == 1, "and is not repeated at once"
        for writer in met:
            writer.close()


async def test_files_that_cannot_be_used(world: Certificates) -> None:
    mine, other = options(world.me), world.client("other")
    (world.folder / "text").write_text("hello")
    (world.folder / "empty").write_text("\n")
    open_key = world.folder / "open.key"
    open_key.write_bytes(mine["key"].read_bytes())
    open_key.chmod(0o644)
    token = tokens.make()
    for given, expected in (
        (mine | {"ca": world.folder / "none"}, "authorities .*none cannot be read: No such file"),
        (mine | {"ca": world.folder / "text"}, "no certificate of an authority in PEM"),
        (mine | {"cert": world.folder / "text"}, "no certificate in PEM"),
        (mine | {"key": world.folder / "text"}, "no private key in PEM"),
        (mine | {"key": other["key"]}, "belongs to another certificate"),
        (mine | {"key": open_key}, "every user of this machine may read .* chmod 600"),
        ({"token_file": world.folder / "empty"}, "is empty"),
        ({"token": token[:-3]}, "cut off: it has 57 of 60"),
        ({"token": f"{token}x"}, "was changed"),
        ({"token": f"Bearer {token}"}, "white space"),
        ({"token": "x" * 8000}, "longer than 7168"),
    ):
        with pytest.raises(ConfigurationError, match=expected) as caught:
            await holdfast.connect("127.0.0.1:1", **given).start()
        assert token[-20:] not in str(caught.value)


@pytest.mark.parametrize(
    "given",
    [
        {"cert": "c"},
        {"key": "k"},
        {"token": "t", "token_file": "f"},
        {"token": "t", "cert": "c", "key": "k"},
        {"token": ""},
        {"ca": ""},
    ],
)
def test_options_that_contradict_each_other(given: dict[str, str]) -> None:
    with pytest.raises(InvalidArgumentError):
        holdfast.connect("a:1", **given)  # type: ignore[arg-type]


def test_no_repr_shows_the_token(world: Certificates) -> None:
    token = tokens.make()
    given = ClientOptions(ca=world.me / "ca.crt", token=token)
    credentials = Credentials(given)
    for shown in (repr(given), repr(credentials), repr(credentials._contents)):
        assert token[-20:] not in shown


def test_a_certificate_at_the_port_for_tokens(world: Certificates) -> None:
    error = UnauthenticatedError("anonymous may not publish to t", metadata={"identity": "anonymous"})
    with_certificate = Credentials(ClientOptions(**options(world.me)))
    said = explain_refusal(error, "10.0.0.1:7452", with_certificate)
    assert isinstance(said, UnauthenticatedError)
    assert "10.0.0.1:7453" in str(said)
    assert explain_refusal(error, "10.0.0.1:7452", Credentials(ClientOptions())) is error


@pytest.mark.parametrize("encoding", ["ascii", "utf-8-sig", "utf-16"])
def test_a_token_file_is_read_as_windows_saves_it(tmp_path, encoding):
    (tmp_path / "token").write_bytes("a.b.c\r\n".encode(encoding))
    assert read_credentials(None, None, None, tmp_path / "token").token == "a.b.c"
