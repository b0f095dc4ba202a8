"""Keeps runs cheap: few looks at timeouts, and no tracebacks of thousands of failures in the captured log."""

import logging

import pytest

from holdfast.client.handlers import runner

from .table import SWEEP


@pytest.fixture(autouse=True)
def _cheap(monkeypatch, caplog):
    monkeypatch.setattr(runner, "SWEEP", SWEEP)
    caplog.set_level(logging.CRITICAL, "holdfast")
