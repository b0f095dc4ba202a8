"""Provides a console and a client of the module's broker, and a topic for each test."""

from __future__ import annotations

import uuid

import pytest

import holdfast
from tests.support.console import serve


@pytest.fixture
async def bus(endpoint):
    async with holdfast.connect(endpoint, context="") as client:
        yield client


@pytest.fixture
async def http(endpoint):
    async with serve(endpoint) as client:
        yield client


@pytest.fixture
async def topic(bus):
    name = f"t{uuid.uuid4().hex[:8]}"
    await bus.create_topic(name, partitions=3, idempotency_ttl_ms=600_000, max_record_bytes=100_000)
    return name
