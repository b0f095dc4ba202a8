"""`holdfast auth`: what it prints where, and what it refuses."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Awaitable, Callable
from datetime import UTC, datetime, timedelta
from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock

import pytest

from holdfast import GroupDefinition
from holdfast.cli.framework import session
from holdfast.cli.run import FAILED, USAGE, run
from holdfast.client.model.access import AccessCheck, Grant, TokenInfo
from holdfast.common import tokens
from holdfast.errors import UnknownGroupError, UnknownTopicError

TOKEN = tokens.make()


class Bus:
    """Billing may publish to orders.*; remembers what it was asked to change."""

    def __init__(self) -> None:
        self.done: list[Any] = []

    async def allow(self, *grant: str, timeout: float) -> None:
        self.done.append(grant)

    disallow = allow

    async def grants(self, _identity: str = "", **_: Any) -> list[Grant]:
        return [Grant("billing", "publish", "orders.*")]

    async def check_access(
        self, identity: str = "", action: Any = None, name: str = "", **_: Any
    ) -> AccessCheck:
        allowed = name.startswith("orders.")
        return AccessCheck(identity or "ada", allowed, None, f"{allowed}: {action}")

    async def create_token(self, identity: str, *, expires: Any, note: str, **_: Any) -> str:
        self.done.append((identity, expires, note))
        return TOKEN

    async def tokens(self, _identity: str = "", **_: Any) -> list[TokenInfo]:
        made = datetime(2030, 1, 1, 12, 0, 0, 5, tzinfo=UTC)
        ours = tokens.parse(TOKEN)
        assert ours is not None
        return [
            TokenInfo(name, "billing", made, None, "for \x1b[31minvoices") for name in (ours.id, "a" * 12)
        ]

    async def revoke_token(self, token_id: str, **_: Any) -> None:
        self.done.append(token_id)


@pytest.fixture
def bus(monkeypatch: pytest.MonkeyPatch) -> Bus:
    found = Bus()

    def with_client(_: str, work: Callable[[Any], Awaitable[Any]]) -> Any:
        async def main() -> Any:
            return await work(found)

        return asyncio.run(main())

    monkeypatch.setattr(session, "with_client", with_client)
    return found


def test_a_grant_is_given_and_taken_back(bus: Bus, capsys: pytest.CaptureFixture[str]) -> None:
    assert run(["auth", "allow", "billing", "publish", "orders.*"]) == 0
    assert run(["auth", "disallow", "billing", "publish", "orders.*"]) == 0
    assert run(["auth", "disallow", "billing", "publish", "orders"]) == 0
    printed = capsys.readouterr()
    assert printed.out == (
        "billing may publish orders.*\nbilling no longer has a grant to publish orders.*\n"
    )
    assert "had no such grant, so nothing has changed; there are: publish orders.*\n" in printed.err
    assert bus.done[:2] == [("billing", "publish", "orders.*")] * 2


def test_disallow_warns_when_another_grant_still_allows_the_action(
    bus: Bus, capsys: pytest.CaptureFixture[str]
) -> None:
    assert run(["auth", "disallow", "billing", "publish", "orders.eu"]) == 0
    assert "there are: publish orders.*. True: publish" in capsys.readouterr().err


def test_a_pattern_that_the_shell_has_replaced_by_files_is_refused(bus: Bus) -> None:
    assert run(["auth", "allow", "billing", "publish", "orders.csv", "orders.json"]) == USAGE
    assert bus.done == []


def test_an_unknown_action(bus: Bus, capsys: pytest.CaptureFixture[str]) -> None:
    assert run(["auth", "allow", "billing", "read", "orders"]) == USAGE
    assert "an action is publish, consume, manage, view, not 'read'" in capsys.readouterr().err


def test_a_check_fails_when_it_is_not_allowed(bus: Bus, capsys: pytest.CaptureFixture[str]) -> None:
    assert run(["auth", "check", "billing", "publish", "orders.eu"]) == 0
    assert run(["auth", "check", "billing", "publish", "payments", "--json"]) == FAILED
    text, found = capsys.readouterr().out.splitlines()
    assert text == "True: publish"
    assert json.loads(found)["allowed"] is False


def test_standard_output_has_only_the_token(bus: Bus, capsys: pytest.CaptureFixture[str]) -> None:
    assert run(["auth", "token", "create", "billing", "--expires", "90d", "--note", "invoices"]) == 0
    printed = capsys.readouterr()
    assert printed.out == f"{TOKEN}\n"
    assert TOKEN not in printed.err
    assert bus.done == [("billing", timedelta(days=90), "invoices")]


def test_a_token_that_could_not_be_printed_is_revoked(bus: Bus, monkeypatch: pytest.MonkeyPatch) -> None:
    class Full:
        encoding = "utf-8"

        def isatty(self) -> bool:
            return False

        def write(self, _text: str) -> None:
            raise OSError(28, "No space left on device")

        def flush(self) -> None:
            pass

    monkeypatch.setattr("sys.stdout", Full())
    assert run(["auth", "token", "create", "billing"]) == FAILED
    found = tokens.parse(TOKEN)
    assert found is not None
    assert bus.done[1:] == [found.id]


@pytest.mark.parametrize(
    ("text", "end"),
    [("12h", timedelta(hours=12)), ("2030-01-31", datetime(2030, 1, 31, tzinfo=UTC))],
)
def test_expires_accepts_durations_and_dates(text: str, end: Any, bus: Bus) -> None:
    assert run(["auth", "token", "create", "billing", "--expires", text]) == 0
    assert bus.done[0][1] == end


@pytest.mark.parametrize("text", ["", "soon", "90", "99999999999999d"])
def test_an_invalid_expiry_is_refused(text: str, bus: Bus) -> None:
    assert run(["auth", "token", "create", "billing", "--expires", text]) == USAGE
    assert bus.done == []


def test_listed_tokens(bus: Bus, capsys: pytest.CaptureFixture[str]) -> None:
    assert run(["auth", "token", "list"]) == 0
    *_, line = capsys.readouterr().out.splitlines()
    assert line.split(maxsplit=4) == [
        "a" * 12,
        "billing",
        "2030-01-01T12:00:00Z",
        "never",
        "for \\x1b[31minvoices",
    ]


def test_a_token_is_revoked_by_its_id(bus: Bus, capsys: pytest.CaptureFixture[str]) -> None:
    found = tokens.parse(TOKEN)
    assert found is not None
    assert run(["auth", "token", "revoke", found.id]) == USAGE
    assert "add --yes" in capsys.readouterr().err
    assert run(["auth", "token", "revoke", "billing", "--yes"]) == USAGE
    assert run(["auth", "token", "revoke", "b" * 12, "--yes"]) == FAILED
    assert "there is no token bbbbbbbbbbbb" in capsys.readouterr().err
    assert bus.done == []
    for text in (found.id, TOKEN):
        assert run(["auth", "token", "revoke", text, "--yes"]) == 0
    assert bus.done == [found.id] * 2


def test_a_worker_of_a_defined_group_gets_the_group_and_its_topics(bus):
    async def group(name, **_):
        return SimpleNamespace(
            definition=GroupDefinition(topics=["orders"], patterns=["eu.?"], dead_letter="x")
        )

    bus.group = group
    assert run(["auth", "allow-worker", "billing", "invoices", "--publish", "receipts"]) == 0
    assert [" ".join(grant) for grant in bus.done] == [
        "billing consume group:invoices",
        "billing consume topic:orders",
        "billing consume topic:eu.*",
        "billing publish topic:receipts",
    ]


@pytest.mark.parametrize(
    ("sources", "excess"),
    [
        ({"patterns": ["eu.*"], "exclude": ["eu.payroll", "eu.hr.*"]}, "eu.payroll, eu.hr.*"),
        ({"patterns": ["eu.?"]}, "all of eu.*"),
        ({"patterns": ["eu.*"], "topics": ["orders"]}, ""),
    ],
)
def test_allow_worker_warns_of_grants_beyond_the_topics_of_the_group(bus, capsys, sources, excess):
    bus.group = AsyncMock(return_value=SimpleNamespace(definition=GroupDefinition(**sources)))
    assert run(["auth", "allow-worker", "stats", "counts", "--json"]) == 0
    warning = capsys.readouterr().err
    assert f"also let stats read {excess}, which" in warning if excess else not warning


@pytest.mark.parametrize("stored", ["", "dead"])
def test_a_dead_letter_topic_that_the_worker_cannot_set_gives_a_warning_and_no_manage(bus, capsys, stored):
    definition = GroupDefinition(topics=["orders"], dead_letter=stored)
    bus.group, bus.topic = AsyncMock(return_value=SimpleNamespace(definition=definition)), AsyncMock()
    assert run(["auth", "allow-worker", "billing", "invoices", "--dead-letter", "dead"]) == 0
    assert [action for _, action, _ in bus.done] == ["consume", "consume", "publish"]
    assert ("holdfast auth allow billing manage group:invoices" in capsys.readouterr().err) == (not stored)


def test_a_worker_of_a_new_group_needs_its_topics_named(bus, capsys):
    bus.group, bus.topic = (
        AsyncMock(side_effect=UnknownGroupError("")),
        AsyncMock(side_effect=UnknownTopicError("")),
    )
    command = ["auth", "allow-worker", "billing", "invoices", "--dead-letter", "dead"]
    assert (run(command), bus.done) == (FAILED, [])
    assert "with --topic" in capsys.readouterr().err
    assert run([*command, "--topic", "a", "--topic", "b"]) == 0
    assert [pattern for _, _, pattern in bus.done] == ["group:invoices", "topic:a", "topic:b", "topic:dead"]
    assert "holdfast topic create dead" in capsys.readouterr().err
