"""Defines fixtures for pytest. Load them with ``pytest_plugins = ["holdfast.testing.fixtures"]``."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from holdfast.client.blocking.client import SyncClient, connect_sync
from holdfast.integrations.task_queues import close_default_clients
from holdfast.testing.embedded import embedded_broker_sync
from holdfast.testing.sync_bus import SyncTestBus


@pytest.fixture
def holdfast_broker(monkeypatch: pytest.MonkeyPatch) -> Iterator[str]:
    """Yield the address of an empty broker, which is also the default of clients that the test creates."""
    with embedded_broker_sync() as address:
        for name in ("CONTEXT", "CA", "CERT", "KEY", "TOKEN", "TOKEN_FILE"):
            monkeypatch.delenv(f"HOLDFAST_{name}", raising=False)
        monkeypatch.setenv("HOLDFAST_ENDPOINTS", address)
        close_default_clients()
        yield address
        close_default_clients()


@pytest.fixture
def holdfast_bus(holdfast_broker: str) -> Iterator[SyncClient]:
    """Yield a synchronous client of ``holdfast_broker``."""
    with connect_sync(holdfast_broker) as bus:
        yield bus


@pytest.fixture
def django_bus(db: None) -> Iterator[SyncTestBus]:
    """Yield a ``TestBus`` that runs a Django project's relay, handlers and tasks. It needs pytest-django."""
    from holdfast.testing.django import project_test_bus  # noqa: PLC0415  (Django is optional)

    with project_test_bus() as test:
        yield test
