"""Runs a console in the test's event loop, on a free port of the loopback interface."""

from __future__ import annotations

import asyncio
import html
import json
import re
from contextlib import asynccontextmanager, nullcontext

import httpx

from holdfast.web.app import create_app
from holdfast.web.server import Server, listen
from holdfast.web.settings import Settings


@asynccontextmanager
async def serve(endpoint, port=0, files=(), **settings):
    """Yield an HTTP client of a new console; its attribute `server` is the console's server."""
    patient = {"timeout": 30.0, "connect_timeout": 30.0}
    app = create_app(Settings(endpoints=endpoint.split(","), **patient | settings))
    ready = asyncio.Event()
    server = Server(app, ready.set, *files)
    server.capture_signals = nullcontext
    with listen("127.0.0.1", port) as listener:
        url = f"{'https' if files else 'http'}://127.0.0.1:{listener.getsockname()[1]}"
        running = asyncio.create_task(server.serve([listener]))
        await ready.wait()
        try:
            # Without verify=False, httpx spends a tenth of a second loading authorities that HTTP never uses.
            async with httpx.AsyncClient(base_url=url, timeout=60, trust_env=False, verify=False) as http:
                http.server = server
                yield http
        finally:
            server.should_exit = True
            await running


def ok(response):
    assert response.status_code == 200, response.text
    return response.json()


def refusal(response):
    return response.status_code, response.json()["error"]["reason"]


async def next_event(lines):
    """Return the fields of the next server-sent event that is more than a comment."""
    fields = {}
    while (line := await anext(lines)) or not fields:
        name, _, text = line.partition(": ")
        if name:
            fields[name] = f"{fields[name]}\n{text}" if name in fields else text
    if "data" in fields:
        fields["data"] = json.loads(fields["data"])
    return fields


def shown_page(advice, address, **query):
    async def get():
        app = create_app(Settings(endpoints=[]), lambda token: advice.bus._client)
        async with httpx.AsyncClient(transport=httpx.ASGITransport(app), base_url="http://localhost") as http:
            return (await http.get(address, params=query)).raise_for_status().text

    return advice.test._on_loop(get)


def events(text):
    """Return the fields of each server-sent event in a text."""
    blocks = [re.findall(r"^(event|data|id): ?(.*)", block, re.MULTILINE) for block in text.split("\n\n")]
    return [
        {name: "\n".join(v for n, v in block if n == name) for name, _ in block} for block in blocks if block
    ]


def hidden_fields(page):
    found = re.findall(r'<input type="hidden" name="(\w+)" value="([^"]*)"', page)
    return {name: html.unescape(value) for name, value in found}


def words(page):
    return " ".join(html.unescape(re.sub("<[^>]*>", " ", page)).split())


async def answer(http, address, fields=(), **options):
    """Open the question at an address, and send its form with some more fields."""
    question = await http.get(address)
    assert question.status_code == 200, words(question.text)
    form = hidden_fields(question.text) | dict(fields)
    return await http.post(address.partition("?")[0], data=form, **options)
