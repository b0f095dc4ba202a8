"""`holdfast up --secure`: three local brokers that take nobody unknown, until `--plain` ends it."""

from __future__ import annotations

import json
from collections.abc import Iterator
from pathlib import Path

import grpc
import httpx
import pytest

import holdfast
from holdfast.chaos.ports import free_ports
from holdfast.errors import UnavailableError
from tests.support.shell import Holdfast, command_line

pytestmark = pytest.mark.not_with_secure("has certificates of its own")

CERTIFICATES = Path("holdfast-data/local/certificates")


@pytest.fixture
def shell(tmp_path: Path) -> Iterator[Holdfast]:
    run = command_line("nobody.invalid:7450", tmp_path)
    yield run
    run("down")


def credentials(folder: Path) -> grpc.ChannelCredentials:
    ca, key, cert = ((folder / name).read_bytes() for name in ("ca.crt", "tls.key", "tls.crt"))
    return grpc.ssl_channel_credentials(ca, key, cert)


@pytest.mark.release
def test_secure_brokers_stay_secure(shell: Holdfast, tmp_path: Path) -> None:
    (port,) = free_ports(1, run=31)
    started = json.loads(shell("up", "--secure", "--port", str(port), "--json").stdout)
    addresses = [broker["address"] for broker in started["brokers"]]
    assert addresses == [f"127.0.0.1:{port + more}" for more in (3, 13, 23)]
    admin = Path(started["certificate"])
    with holdfast.connect_sync(addresses, credentials=credentials(admin)) as bus:
        bus.create_topic("orders")
        bus.publish("orders", "2 books")
        token = bus.create_token("admin")
    with httpx.Client(base_url=started["console"], trust_env=False, timeout=60) as http:
        assert http.get("/v1/topics/orders/records").status_code == 401
        assert (
            "2 books"
            in http.get("/v1/topics/orders/records", headers={"authorization": f"Bearer {token}"}).text
        )
    with pytest.raises(UnavailableError):
        holdfast.connect_sync(f"127.0.0.1:{port}", connect_timeout=1.0).__enter__()

    assert "run with certificates" in shell("up", "--plain", "--port", str(port), status=1).stderr
    shell("down")
    files = {file: file.read_bytes() for file in (tmp_path / CERTIFICATES).rglob("*.*")}
    again = json.loads(shell("up", "--port", str(port), "--no-console", "--json").stdout)
    assert again["console"] is None
    assert [broker["address"] for broker in again["brokers"]] == addresses
    assert {file: file.read_bytes() for file in (tmp_path / CERTIFICATES).rglob("*.*")} == files
    with holdfast.connect_sync(addresses, credentials=credentials(admin)) as bus:
        assert [record.value for record in bus.replay("orders")] == [b"2 books"]

    shell("down")
    plain = json.loads(shell("up", "--plain", "--port", str(port), "--no-console", "--json").stdout)
    assert [broker["address"] for broker in plain["brokers"]] == [
        f"127.0.0.1:{port + more}" for more in (0, 10, 20)
    ]
