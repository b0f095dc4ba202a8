"""Provides the context in which a workload runs."""

import pytest

from .memory import GroupContext


@pytest.fixture
def here(monkeypatch: pytest.MonkeyPatch) -> GroupContext:
    return GroupContext(monkeypatch)
