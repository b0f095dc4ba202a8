"""Provides a console over a TestBus with a few topics, a group and timers."""

from __future__ import annotations

from contextlib import asynccontextmanager
from datetime import UTC, datetime
from types import SimpleNamespace

import httpx

import holdfast
from holdfast import GroupDefinition, Retry
from holdfast.testing import TestBus
from holdfast.web.app import create_app
from holdfast.web.settings import Settings

DEFINITION = GroupDefinition(
    topics=["orders"], ordering="key", retry=Retry(attempts=9, initial=600, maximum=600), dead_letter="dead"
)


class Watched:
    """Stands in for a client, and lists the names of the calls that are made."""

    def __init__(self, bus):
        self._bus, self.calls = bus, []

    def __getattr__(self, name):
        self.calls.append(name)
        return getattr(self._bus, name)


def browser(app):
    transport, headers = httpx.ASGITransport(app), {"accept": "text/html"}
    return httpx.AsyncClient(transport=transport, base_url="http://localhost", headers=headers)


@asynccontextmanager
async def console():
    bus = holdfast.connect("broker.invalid:7450")
    watched = Watched(bus)
    app = create_app(Settings(endpoints=[]), lambda token: watched)
    async with TestBus(bus, start=datetime(2020, 1, 1, tzinfo=UTC)) as test, bus, browser(app) as http:
        for topic in ("orders", "dead", "jobs"):
            await bus.create_topic(topic, partitions=1)
        await bus.create_group("billing", DEFINITION)
        await bus.set_schedule("nightly", "jobs", b"report", every=86_400)
        await bus.publish_later("orders", b"x", delay=3_600, name="cart")
        yield SimpleNamespace(test=test, bus=bus, http=http, app=app, calls=watched.calls)
