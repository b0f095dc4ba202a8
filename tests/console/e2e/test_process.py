"""The console as a process: its OpenAPI description holds, and it outlives its brokers."""

from __future__ import annotations

import os
import ssl
import subprocess
import sys
from pathlib import Path

import httpx
import pytest

import holdfast
from holdfast.chaos.console import running_console
from holdfast.chaos.ports import free_ports
from holdfast.cli.local.brokers import LocalBrokers, Started
from holdfast.cli.run import run
from holdfast.testing import embedded_broker
from holdfast.web.server import listen
from tests.support.answering import answering
from tests.support.console import ok, refusal, serve
from tests.support.secure import AUTHORITY, tls

pytestmark = pytest.mark.not_with_secure("the console has no certificate")

HERE = Path(__file__).parent


def echo(value: bytes) -> bytes:
    return value


@pytest.mark.release
@pytest.mark.timeout(600)
def test_schemathesis_finds_nothing(endpoint, tmp_path):
    with holdfast.connect_sync(endpoint, context="") as bus:
        bus.create_topic("fuzzed", idempotency_ttl_ms=60_000)
        bus.publish_many("fuzzed", [b"\xff", b"{}", b"text"])
        bus.create_group("fuzzed", holdfast.GroupDefinition(topics=["fuzzed"], ordering="none"))
    env = os.environ | {"SCHEMATHESIS_HOOKS": str(HERE / "schemathesis_hooks.py"), "NO_PROXY": "127.0.0.1"}
    with answering(endpoint, "answered", echo), running_console([endpoint]) as console:
        command = [sys.executable, "-m", "schemathesis.cli", "--config-file", str(HERE / "schemathesis.toml")]
        command += ["run", f"{console.url}/openapi.json"]
        done = subprocess.run(command, cwd=tmp_path, env=env, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    assert console.process.returncode == 0


async def test_without_a_broker_requests_get_503_and_recover(tmp_path):
    address = f"127.0.0.1:{free_ports(1, run=4)[0]}"
    url = "/v1/topics/orders/records"
    async with serve(address, timeout=1.0, connect_timeout=0.5) as http:
        for _ in ("before the first connection", "after its loss"):
            response = await http.get(url)
            assert (*refusal(response), response.headers["retry-after"]) == (503, "UNAVAILABLE", "1")
            async with embedded_broker(tmp_path, {"listen": address}), holdfast.connect(address) as bus:
                await bus.create_topic("orders", if_not_exists=True)
                while (response := await http.post(url, content="1")).status_code in (503, 504):
                    pass
                ok(response)


def test_the_console_serves_https(endpoint, tmp_path):
    files = tls(tmp_path, AUTHORITY.issue_broker("n1"))
    with running_console([endpoint], "--tls-cert", files["cert"], "--tls-key", files["key"]) as console:
        trust = ssl.create_default_context(cafile=files["ca"])
        assert console.url.startswith("https://127.0.0.1:")
        assert (
            "/v1/groups/{group}/settle"
            in ok(httpx.get(f"{console.url}/openapi.json", verify=trust, trust_env=False))["paths"]
        )


def test_up_succeeds_and_says_why_when_the_port_of_the_console_is_taken(tmp_path, monkeypatch, capsys):
    monkeypatch.setattr(LocalBrokers, "up", lambda *_: Started("n1", ()))
    (port,) = free_ports(1, run=31)
    with listen("127.0.0.1", port + 30):
        assert run(["up", "--dir", str(tmp_path), "--port", str(port)]) == 0
    assert f"the console was not started: cannot listen on 127.0.0.1:{port + 30}" in capsys.readouterr().err
