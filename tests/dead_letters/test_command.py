"""What is lost for good is asked first, and an empty filter is no filter."""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Awaitable, Callable
from types import SimpleNamespace
from typing import Any

import pytest
import typer

from holdfast.cli.framework import session
from holdfast.cli.run import USAGE, run
from holdfast.client.calls.dead_letter_requests import DeadLetterFilter, DiscardResult


class Bus:
    """Has seven dead letters that fit whatever is asked."""

    def __init__(self) -> None:
        self.discarded: list[tuple[DeadLetterFilter, int | None]] = []

    async def group(self, _name):
        return None

    async def status(self):
        return SimpleNamespace(cluster_id="shop")

    async def discard_dead_letters(
        self, _topic: str, chosen: DeadLetterFilter, *, limit: int | None, dry_run: bool, **_: Any
    ) -> DiscardResult:
        if not dry_run:
            self.discarded.append((chosen, limit))
        return DiscardResult(7, 0 if dry_run else 7, True)


@pytest.fixture
def bus(monkeypatch: pytest.MonkeyPatch) -> Bus:
    found = Bus()

    def with_client(_: str, work: Callable[[Any], Awaitable[Any]]) -> Any:
        async def main() -> Any:
            return await work(found)

        return asyncio.run(main())

    monkeypatch.setattr(session, "with_client", with_client)
    return found


@pytest.mark.parametrize("option", ["--group", "--origin", "--error", "--key", "--since", "--until"])
@pytest.mark.parametrize("command", ["list", "redrive", "discard"])
def test_an_empty_filter_is_refused(
    command: str, option: str, bus: Bus, capsys: pytest.CaptureFixture[str]
) -> None:
    yes = [] if command == "list" else ["--yes"]
    assert run(["dead-letter", command, "t", option, "", *yes]) == USAGE
    assert f"'{option}': it is empty" in capsys.readouterr().err
    assert bus.discarded == []


def test_a_place_selects_one_dead_letter(bus: Bus) -> None:
    assert run(["dead-letter", "discard", "t[2]@5", "--offset", "6", "--yes"]) == USAGE
    assert run(["dead-letter", "discard", "t[2]@5", "--yes"]) == 0
    ((chosen, _),) = bus.discarded
    assert (chosen.partition, list(chosen.offsets)) == (2, [5])


def test_a_date_in_the_future_discards_nothing_of_the_past(bus: Bus) -> None:
    assert run(["dead-letter", "discard", "t", "--since", "20991231", "--yes"]) == 0
    ((chosen, _),) = bus.discarded
    assert chosen.since == 4_102_358_400_000_000


@pytest.mark.parametrize(("answer", "discarded"), [(True, [7]), (False, [])])
def test_discard_names_the_count_when_it_asks_for_confirmation(
    answer: bool, discarded: list[int], bus: Bus, monkeypatch: pytest.MonkeyPatch
) -> None:
    asked: list[str] = []
    monkeypatch.setattr(sys.stdin, "isatty", lambda: True, raising=False)
    monkeypatch.setattr(typer, "confirm", lambda question, **_: asked.append(question) or answer)
    assert run(["dead-letter", "discard", "t", "--group", "billing", "-e", "b:1"]) == (0 if answer else 1)
    assert asked == [
        "In cluster shop at b:1: This discards 7 dead letters. Discard these dead letters of t permanently?"
    ]
    assert [limit for _, limit in bus.discarded] == discarded


def test_discard_needs_yes_without_a_terminal(bus: Bus, capsys: pytest.CaptureFixture[str]) -> None:
    assert run(["dead-letter", "discard", "t", "--group", "billing"]) == USAGE
    assert "there is no terminal for a confirmation; add --yes" in capsys.readouterr().err
    assert bus.discarded == []
