"""The console behind a real nginx with ``deploy/nginx/console.conf``: a password and a path prefix."""

from __future__ import annotations

import asyncio
from contextlib import asynccontextmanager
from pathlib import Path

import httpx
import pytest

import holdfast
from holdfast.chaos.browser import chromium, find_chromium
from holdfast.chaos.ports import free_ports
from holdfast.rpc.node.caller import Port
from holdfast.testing import embedded_broker
from holdfast.web.api import replay
from tests.support.console import ok, serve
from tests.support.nginx import needs_nginx, running_nginx
from tests.support.secure import AUTHORITY
from tests.support.secure_clients import secured
from tests.support.waiting import eventually

pytestmark = [needs_nginx, pytest.mark.not_with_secure("has brokers of its own")]

SETTINGS = (Path(__file__).parents[3] / "deploy/nginx/console.conf").read_text()
LISTEN = """() => {
  window.seen = [];
  window.source = new EventSource("/holdfast/v1/topics/t/records?end=3");
  source.onmessage = (event) => seen.push(JSON.parse(event.data).value);
  source.addEventListener("end", () => seen.push("end"));
  window.failures = {told: 0, closed: 0};
  source.onerror = (event) => failures[event.data ? "told" : "closed"]++;
}"""


@asynccontextmanager
async def proxy(folder, console_url, more=""):
    """Yield an HTTP client that knows the password of a new nginx."""
    (port,) = free_ports(1)
    (folder / "passwords").write_text("ada:{PLAIN}example\n")
    settings = SETTINGS.replace("http://127.0.0.1:7480", console_url)
    settings = settings.replace("/etc/nginx/holdfast.passwords", str(folder / "passwords"))
    with running_nginx(folder, f"server {{ listen 127.0.0.1:{port}; {more}\n{settings} }}") as process:
        # nginx writes this file once it listens.
        while not (folder / "nginx.pid").exists():
            assert process.poll() is None
            await asyncio.sleep(0.01)
        options = {"auth": ("ada", "example"), "timeout": 60, "trust_env": False, "verify": False}
        async with httpx.AsyncClient(base_url=f"http://127.0.0.1:{port}/holdfast", **options) as http:
            yield http


@pytest.mark.release
@pytest.mark.timeout(300)
@pytest.mark.skipif(find_chromium() is None, reason="Chromium is missing: run scripts/chromium.sh")
async def test_an_event_source_outlasts_the_broker_and_the_console_and_stops_at_the_end(
    tmp_path, monkeypatch
):
    monkeypatch.setattr(replay, "_FOLLOW_TIMEOUT", 0.2)
    broker_port, port = free_ports(2, run=4)
    address = f"127.0.0.1:{broker_port}"

    @asynccontextmanager
    async def broker_with(value):
        async with embedded_broker(tmp_path / "data", {"listen": address}), holdfast.connect(address) as bus:
            await bus.create_topic("t", partitions=1, if_not_exists=True)
            await bus.publish("t", value)
            yield

    async def until(condition):
        # Playwright's own waiting needs `eval`, which the console's pages forbid.
        script = f"() => {condition} || source.readyState === EventSource.CLOSED"
        await eventually(lambda: page.evaluate(script), interval=0.1)

    async with proxy(tmp_path, f"http://127.0.0.1:{port}") as http, chromium() as browser:
        page = await browser.new_page(http_credentials={"username": "ada", "password": "example"})
        page.set_default_timeout(90_000)
        async with broker_with("a"), serve(address, port=port):
            await page.goto(f"{http.base_url}topics")
            await page.get_by_role("link", name="t", exact=True).click()
            await page.wait_for_url("**/holdfast/topics/t")
            await page.goto(f"{http.base_url}sign-in")
            await page.evaluate(LISTEN)
            await until("seen.length")
        await until("failures.closed >= 2")
        async with serve(address, port=port, timeout=1.0, connect_timeout=1.0):
            async with broker_with("b"):
                await until("seen.length >= 2")
                await page.evaluate("() => failures.told = 0")
            await until("failures.told >= 2")
            async with broker_with("c"):
                await until("seen.length > 4")
        assert await page.evaluate("() => seen") == ["a", "b", "c", "end"]


async def test_a_browser_signs_in_behind_the_password(tmp_path):
    async with secured(tmp_path) as cluster:
        token = await cluster.admin.create_token("admin")
        async with (
            serve(cluster.broker.address_of(Port.TLS), tls=True, ca=tmp_path / "tls/ca.crt") as console,
            proxy(tmp_path, str(console.base_url)) as http,
        ):
            assert (await http.get("/healthz", auth=None)).status_code == 401
            form = await http.get("/topics", headers={"accept": "text/html"})
            assert (form.status_code, 'action="/holdfast/sign-in"' in form.text) == (403, True)
            signed_in = await http.post("/sign-in", data={"token": token, "next": "/topics"})
            assert signed_in.headers["location"] == "/holdfast/topics"
            assert "Path=/holdfast;" in signed_in.headers["set-cookie"]
            assert "Sign out" in (await http.get("/topics")).text
            assert ok(await http.get("/openapi.json"))["servers"] == [{"url": "/holdfast"}]
            await http.post("/sign-out")
            assert not http.cookies


async def test_a_renewed_certificate_is_served_and_half_a_renewal_is_not(tmp_path, caplog):
    cert, key = tmp_path / "tls.crt", tmp_path / "tls.key"
    AUTHORITY.issue_broker("n1").write(tmp_path)
    renewed = AUTHORITY.issue_broker("n1", hosts=["renewed.example"])
    verify = "proxy_ssl_verify on; proxy_ssl_name renewed.example; proxy_ssl_session_reuse off;"
    verify += f"proxy_ssl_trusted_certificate {tmp_path}/ca.crt;"
    async with (
        serve("broker.invalid:7450", files=(cert, key)) as console,
        proxy(tmp_path, str(console.base_url), verify) as http,
    ):
        cert.write_bytes(renewed.cert)
        await console.server.on_tick(0)
        assert "the old certificate stays" in caplog.text
        assert (await console.get("/healthz")).text == "ok\n"
        assert (await http.get("/healthz")).status_code == 502
        key.write_bytes(renewed.key)
        await console.server.on_tick(0)
        assert (await http.get("/healthz")).text == "ok\n"
