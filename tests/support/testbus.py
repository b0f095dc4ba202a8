"""Provides fixtures and helpers for the tests that use a whole client in a TestBus."""

from __future__ import annotations

import pytest

import holdfast
from holdfast.testing import TestBus


@pytest.fixture
def client():
    return holdfast.connect("broker.invalid:7450")


@pytest.fixture
async def test(client):
    async with TestBus(client) as test:
        yield test


async def publish_at_once(bus, count, keys=1, value=b"quick", topic="t", prefix=b""):
    """Publish records in one transaction. They take turns among ``keys`` keys that begin with ``prefix``."""
    async with bus.transaction() as transaction:
        for number in range(count):
            transaction.publish(topic, value, prefix + b"%d" % (number % keys))
