"""The console refuses foreign and oversized requests before any route runs."""

from __future__ import annotations

import asyncio

import httpx
import pytest
from fastapi import Request

from holdfast.errors import BY_REASON, OverloadedError
from holdfast.web import errors, sessions
from holdfast.web.app import create_app
from holdfast.web.refusals import REFUSED
from holdfast.web.sessions import Sessions
from holdfast.web.settings import Settings


def client(**settings):
    app = create_app(Settings(endpoints=[], **settings), connect=lambda token: pytest.fail("it connected"))

    @app.post("/v1/size")
    async def size(request: Request) -> float:
        return 1 / len(await request.body())

    transport = httpx.ASGITransport(app, raise_app_exceptions=False)
    return httpx.AsyncClient(transport=transport, base_url="http://127.0.0.1:7480")


def refusal(response):
    assert "default-src 'none'" in response.headers["content-security-policy"]
    return response.status_code, response.json()["error"]["reason"]


async def test_a_foreign_host_or_origin_gets_403():
    async with client(allowed_hosts=["Bus.example"]) as http:
        for headers in [
            {"host": "other.example"},
            {"host": "localhost.other.example:7480"},
            {"host": "other.example@localhost"},
            {"host": "localhost/path"},
            {"host": "["},
            {"host": ""},
            {"origin": "null"},
            {"origin": "http://other.example"},
            {"origin": "http://127.0.0.1:8000"},
            {"host": "other.example", "origin": "http://other.example"},
        ]:
            for method, path in (("GET", "/openapi.json"), ("POST", "/v1/size"), ("OPTIONS", "/v1/size")):
                assert refusal(await http.request(method, path, headers=headers)) == (403, "FOREIGN_REQUEST")
        for headers in [
            {"host": "[::1]:7480"},
            {"host": "LOCALHOST:9000", "origin": "http://localhost:9000"},
            {"host": "bus.example", "origin": "https://bus.example"},
        ]:
            assert (await http.post("/v1/size", content="1", headers=headers)).status_code == 200


async def test_a_body_over_the_limit_is_refused_with_and_without_a_length():
    async def endless():
        while True:
            yield b"123"

    before = REFUSED["body_bytes"]
    async with client(max_body_bytes=10) as http:
        assert (await http.post("/v1/size", content="1" * 10)).status_code == 200
        for body in ("1" * 11, endless()):
            assert refusal(await http.post("/v1/size", content=body)) == (413, "BODY_TOO_LARGE")
    assert REFUSED["body_bytes"] == before + 2


async def test_bodies_share_a_limit_which_is_freed_when_a_request_ends():
    begun = asyncio.Event()

    async def stalled():
        yield b"1" * 8
        begun.set()
        await asyncio.Event().wait()

    async with client(max_buffered_bytes=10) as http:
        first = asyncio.create_task(http.post("/v1/size", content=stalled()))
        await begun.wait()
        assert refusal(await http.post("/v1/size", content="1" * 8)) == (429, "OVERLOADED")
        first.cancel()
        await asyncio.wait([first])
        assert (await http.post("/v1/size", content="1" * 10)).status_code == 200
    async with client(body_timeout=0.01) as http:
        assert refusal(await http.post("/v1/size", content=stalled())) == (408, "BODY_TIMEOUT")


async def test_a_fault_of_the_console_and_a_wrong_method_are_json():
    async with client() as http:
        assert refusal(await http.post("/v1/size")) == (500, "INTERNAL")
        assert refusal(await http.get("/v1/size")) == (405, "METHOD_NOT_ALLOWED")


def test_only_faults_of_the_bus_are_500_and_every_429_says_when_to_retry():
    responses = {reason: errors.error_response(kind("text")) for reason, kind in BY_REASON.items()}
    faults = {reason for reason, response in responses.items() if response.status_code == 500}
    assert faults == {"INTERNAL", "STORAGE", "CORRUPT_BATCH"}
    assert responses["QUOTA_EXCEEDED"].status_code == 429
    assert errors.error_response(OverloadedError("", retry_after_ms=2001)).headers["retry-after"] == "3"


def test_sessions_end_and_one_identity_cannot_take_them_all(monkeypatch):
    monkeypatch.setattr(sessions, "MAX_SESSIONS_PER_IDENTITY", 1)
    now = [0.0]
    held = Sessions(10, 60, lambda: now[0])
    first = held.begin("token", "ada")
    with pytest.raises(OverloadedError, match="'ada' has its maximum of 1 sessions"):
        held.begin("token", "ada")
    held.begin("other", "bob")
    assert held.token_of(first) == "token"
    now[0] = 60
    assert held.token_of(first) is None
    assert held.begin("token", "ada") != first
    assert len(held) == 1
