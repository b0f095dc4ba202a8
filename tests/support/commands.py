"""Runs commands in the test's process, on a broker in memory that lasts for the whole test."""

from __future__ import annotations

import shlex
from functools import cache
from typing import NamedTuple

import pytest
from typer.main import get_command

import holdfast
from holdfast.cli.framework import options, session
from holdfast.cli.run import command_tree, run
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


@pytest.fixture(scope="session", autouse=True)
def _commands_built_once():
    """Reuse the commands that Typer has built, because building them takes longer than running one."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("holdfast.cli.run.command_tree", cache(command_tree))
        patch.setattr("typer.testing._get_command", cache(get_command))
        yield


@pytest.fixture
def commands(capsys, monkeypatch):
    # Typer's own runner, which other tests use, leaves the variables of its last command behind.
    options.CONNECTS.set(False)
    options.PINNED.set(None)
    with TestBus(holdfast.connect_sync("broker.invalid:7450", lazy=True)) as test:
        yield Commands(test, capsys, monkeypatch)
