"""Gives each test empty tables, a bus in memory, and an API in virtual time."""

import os
from collections.abc import Iterator
from datetime import UTC, datetime
from pathlib import Path
from tempfile import TemporaryDirectory

import httpx
import pytest

from holdfast.testing import SyncTestBus, TestBus

# The application creates its engine at import, so the tests must choose their database before that.
folder = TemporaryDirectory()
os.environ["DATABASE_URL"] = os.environ.get("TEST_DATABASE_URL", f"sqlite:///{folder.name}/db?timeout=60")

from . import stand_in, translator  # noqa: E402
from .app import app, db  # noqa: E402
from .worker import bus  # noqa: E402


def pytest_unconfigure() -> None:
    folder.cleanup()


@pytest.fixture
def test() -> Iterator[SyncTestBus]:
    with app.app_context():
        db.drop_all()
        db.create_all()
    # The outbox stamps its events with the real time, so the virtual time starts there too.
    with TestBus(bus, setup=Path(__file__).with_name("bus.toml"), start=datetime.now(UTC)) as test:
        yield test


@pytest.fixture
def quota() -> int:
    return stand_in.QUOTA


@pytest.fixture(autouse=True)
def answers(quota: int, monkeypatch: pytest.MonkeyPatch) -> list[int]:
    """Connect the translator to the stand-in, and return a list that gets the status of each answer."""
    statuses: list[int] = []
    transport = httpx.WSGITransport(stand_in.create_app(quota, lambda: bus.clock.now().timestamp()))
    hooks = {"response": [lambda response: statuses.append(response.status_code)]}
    api = httpx.Client(transport=transport, base_url="http://api", event_hooks=hooks)
    monkeypatch.setattr(translator, "api", api)
    return statuses
