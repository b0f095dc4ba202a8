"""Gives each test empty tables and a bus in memory. The tests need pytest-asyncio."""

import os
from collections.abc import AsyncIterator
from datetime import UTC, datetime
from pathlib import Path

import pytest_asyncio

from holdfast.testing import TestBus

# The application reads its settings at import.
os.environ |= {"DATABASE_URL": os.environ["TEST_DATABASE_URL"], "MODELS": "1,2"}

from . import worker  # noqa: F401  (It adds its handlers to the bus.)
from .models import Base, bus, create_tables, engine


@pytest_asyncio.fixture
async def test() -> AsyncIterator[TestBus]:
    async with engine.begin() as connection:
        await connection.run_sync(Base.metadata.drop_all)
    await create_tables()
    # The outbox stamps its events with the real time, so the virtual time starts there too.
    setup, now = Path(__file__).with_name("bus.toml"), datetime.now(UTC)
    async with TestBus(bus, setup=setup, start=now, patience=30) as test:
        yield test
