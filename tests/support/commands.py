"""Runs commands in the test's process, on a broker in memory that lasts for the whole test."""

from __future__ import annotations

import shlex
from typing import NamedTuple

import pytest

import holdfast
from holdfast.cli.framework import session
from holdfast.cli.run import run
from holdfast.testing import TestBus


class Printed(NamedTuple):
    out: str
    err: str
    questions: list[str]


class Commands:
    """Holds a `TestBus` as ``test``, and its synchronous client as ``bus``."""

    def __init__(self, test, capsys, monkeypatch):
        self.test, self.bus, self._capsys, self._monkeypatch = test, test.client, capsys, monkeypatch
        monkeypatch.setattr(session, "with_client", lambda _, work: test._on_loop(work, self.bus._client))

    def __call__(self, line, *, answer=None, status=0):
        """Run a command. With an ``answer``, it has a terminal at which the user gives that answer."""
        questions = []
        self._monkeypatch.setattr("sys.stdin.isatty", lambda: answer is not None)
        self._monkeypatch.setattr("typer.confirm", lambda text, **_: questions.append(text) or answer)
        found = run(shlex.split(line.removeprefix("holdfast ")))
        printed = Printed(*self._capsys.readouterr(), questions)
        assert found == status, printed
        return printed


@pytest.fixture
def commands(capsys, monkeypatch):
    with TestBus(holdfast.connect_sync("broker.invalid:7450", lazy=True)) as test:
        yield Commands(test, capsys, monkeypatch)
