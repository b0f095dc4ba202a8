"""Commands and programs at brokers that want to know who calls."""

from __future__ import annotations

import asyncio
import json
import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

import holdfast
from holdfast.certificates.directory import CertificateDirectory
from holdfast.chaos.processes import LocalCluster
from holdfast.client.transport import connection
from holdfast.errors import OutcomeUnknownError, PermissionDeniedError, TlsError, UnauthenticatedError
from tests.support.shell import QUIET_FORKS

pytestmark = pytest.mark.not_with_secure("has certificates of its own")


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LocalCluster]:
    with LocalCluster(tmp_path_factory.mktemp("secure"), secure=True) as found:
        found.start()
        yield found


def token_ports(cluster: LocalCluster) -> list[str]:
    found = [endpoint.rpartition(":") for endpoint in cluster.endpoints]
    return [f"{host}:{int(port) - 1}" for host, _, port in found]


class Person:
    """Somebody at a terminal, with contexts of their own."""

    def __init__(self, home: Path) -> None:
        self.environment = {
            name: text for name, text in os.environ.items() if not name.startswith("HOLDFAST_")
        }
        self.environment["XDG_CONFIG_HOME"] = str(home)

    def run(self, *arguments: str, status: int = 0, **more: str) -> str:
        """Run a command; what it says, or its error."""
        return self.start("-W", "error", "-m", "holdfast.cli", *arguments, status=status, **more)

    def start(self, *arguments: str, status: int = 0, **more: str) -> str:
        done = subprocess.run(
            [sys.executable, *arguments],
            env=self.environment | more,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=60,
            check=False,
        )
        assert done.returncode == status, f"{arguments}: {done.returncode}\n{done.stdout}\n{done.stderr}"
        return done.stdout if status == 0 else done.stderr


@pytest.mark.release
def test_contexts_lead_commands_and_programs(cluster: LocalCluster, tmp_path: Path) -> None:
    person = Person(tmp_path)
    files = cluster.security.client_files()
    options = [text for name in ("ca", "cert", "key") for text in (f"--{name}", files[name])]
    person.run("context", "add", "prod", "--endpoint", cluster.endpoints[0], *options)
    assert "already" in person.run("context", "add", "prod", "-e", "a:1", status=1)
    person.run("context", "use", "prod")
    # Each kind of connection that commands have.
    person.run("topic", "create", "orders")
    person.run("publish", "orders", "one", "two")
    assert person.run("replay", "orders").splitlines()[-1].endswith("two")
    nodes = json.loads(person.run("cluster", "status", "--json"))["nodes"]
    assert {node["address"] for node in nodes} == set(cluster.endpoints)
    assert {node["role"] for node in nodes} == {"leader", "follower"}
    assert "equal" in person.run("cluster", "digest")
    person.run("cluster", "lead", nodes[0]["node_id"])
    # An address that is given leaves the context in use aside.
    refusal = person.run("topic", "list", "-e", cluster.endpoints[0], status=1)
    assert "wants TLS" in refusal
    assert "holdfast context add" in refusal
    program = "import holdfast\nwith holdfast.connect_sync() as bus: print(bus.topic('orders').name)"
    assert "HOLDFAST_CONTEXT=prod" in person.start("-c", program, status=1)
    assert person.start("-c", program, HOLDFAST_CONTEXT="prod") == "orders\n"
    person.run("context", "remove", "prod")
    assert "127.0.0.1:7450" in person.run("context", "show")


def test_a_context_with_a_token(cluster: LocalCluster, tmp_path: Path) -> None:
    person = Person(tmp_path)
    files = cluster.security.client_files()
    token = tmp_path / "token"
    with holdfast.connect_sync(cluster.endpoints, **files) as admin:
        admin.create_topic("letters")
        admin.publish("letters", "one")
        admin.allow("reader", "consume", "letters")
        token.write_text(admin.create_token("reader"))
    place = ["-e", token_ports(cluster)[0], "--ca", files["ca"], "--token-file", str(token)]
    person.run("context", "add", "read", *place)
    assert "one" in person.run("replay", "letters", "--context", "read")
    assert "one" in person.run("--context", "read", "replay", "letters")
    refusal = person.run("publish", "letters", "two", status=1, HOLDFAST_CONTEXT="read")
    assert "reader may not publish to letters" in refusal
    shown = person.run("context", "show", "read")
    assert str(token) in shown
    assert token.read_text().strip() not in shown


def test_a_program_that_forks_with_an_open_client(cluster: LocalCluster, tmp_path: Path) -> None:
    """gRPC must leave nothing behind, TLS or not; the fork reads the files anew."""
    files = cluster.security.client_files()
    program = """
import os, holdfast
bus = holdfast.connect_sync()
bus.create_topic("forks")
bus.publish("forks", "parent")
if not (fork := os.fork()):
    bus.publish("forks", "child")
    os._exit(0)
assert os.waitpid(fork, 0)[1] == 0
bus.publish("forks", "parent again")
print(*[record.value.decode() for record in bus.replay("forks", linearizable=True)], sep=", ")
"""
    around = {f"HOLDFAST_{name.upper()}": file for name, file in files.items()}
    said = Person(tmp_path).start(
        *QUIET_FORKS, "-c", program, HOLDFAST_ENDPOINTS=cluster.endpoints[0], **around
    )
    assert said == "parent, child, parent again\n"


async def test_an_embedded_broker_takes_nothing_from_the_environment(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("HOLDFAST_CONTEXT", "prod")
    monkeypatch.setenv("HOLDFAST_CA", "/prod/ca.crt")
    async with holdfast.testing.embedded() as bus:
        assert (await bus.status()).role == "leader"


async def test_a_token_finds_all_brokers_and_ends(cluster: LocalCluster) -> None:
    files = cluster.security.client_files()
    async with holdfast.connect(cluster.endpoints[0], **files) as admin:
        await admin.create_topic("t", if_not_exists=True)
        token = await admin.create_token("writer")
        await admin.allow("writer", "publish", "t")
        ports = token_ports(cluster)
        async with holdfast.connect(ports[0], ca=files["ca"], token=token) as bus:
            await bus.publish("t", b"1")
            assert set(await bus.statuses()) == set(ports)
            with pytest.raises(PermissionDeniedError, match="writer may not"):
                await bus.create_topic("other")
            await admin.revoke_token(token[4:16])

            async def publish_on() -> None:
                async with asyncio.timeout(20):
                    while True:
                        await bus.publish("t", b"2")

            with pytest.raises((UnauthenticatedError, OutcomeUnknownError), match="token"):
                await publish_on()
        # A follower hears of the revocation a moment after the leader.
        index = max(cluster.status(node).commit_index for node in cluster.brokers)
        for node in cluster.brokers:
            await asyncio.to_thread(cluster.digest, node, index)
        with pytest.raises(UnauthenticatedError):
            await holdfast.connect(ports, ca=files["ca"], token=token).start()
    with pytest.raises(TlsError, match="wants a client's certificate"):
        await holdfast.connect(cluster.endpoints[0], ca=files["ca"], token=token).start()


async def test_all_certificates_are_renewed_under_load(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(connection, "_FILES_SECONDS", 0.05)
    with LocalCluster(tmp_path, secure=True) as cluster:
        cluster.start()
        files = cluster.security.client_files()
        directory = CertificateDirectory(tmp_path / "certificates")
        async with holdfast.connect(cluster.endpoints, **files) as bus:
            await bus.create_topic("t")
            stop = asyncio.Event()

            async def publish(name: int) -> int:
                count = 0
                while not stop.is_set():
                    await bus.publish("t", b"%d %d" % (name, count))
                    count += 1
                return count

            publishing = [asyncio.create_task(publish(name)) for name in range(8)]
            credentials = bus._connected._credentials
            for _ in range(3):
                before = credentials.version
                await asyncio.to_thread(directory.renew)
                while credentials.version == before:
                    await asyncio.sleep(0.01)
                await bus.status()
            stop.set()
            counts = await asyncio.gather(*publishing)
            assert sum([1 async for _ in bus.replay("t", linearizable=True)]) == sum(counts)
