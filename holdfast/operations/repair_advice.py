"""Writes the command `route repair` for a change of a route's condition."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import NamedTuple

from holdfast import Change, Client
from holdfast.common.group_position import GroupPosition
from holdfast.errors import HoldfastError
from holdfast.text.shell import command

#: This many changes of a route are searched for the beginning of a condition.
_SEARCHED = 1_000
#: A change of only these values does not alter which records the target should have.
_UNRELATED = {"dead_letter", "new_key"}
_UNKNOWN_START = "the trail does not say where the former condition began, so you may need a later start"


class Repair(NamedTuple):
    """Holds a repair's command, and a warning if the command starts earlier than the mistake may have."""

    command: str = ""
    warning: str = ""


async def advise_repair(bus: Client, name: str) -> str:
    """Return a sentence with the repair for a route whose condition is about to be replaced."""
    repair = _repair(name, await _history(bus, name))
    warning = repair.warning and f" ({repair.warning})"
    return f"to copy what the former condition left out{warning}, run: {repair.command}"


async def repairs_of(bus: Client, changes: Sequence[Change]) -> list[Repair]:
    """Return the repair for each change of a route's condition, and an empty one for each other change."""
    histories: dict[str, list[Change]] = {}
    repairs = [Repair()] * len(changes)
    for at, change in enumerate(changes):
        if change.action == "set route" and change.former_position and "where" in _changed(change):
            if change.name not in histories:
                histories[change.name] = await _history(bus, change.name)
            history = histories[change.name]
            earlier = history[history.index(change) + 1 :] if change in history else []
            repairs[at] = _repair(change.name, earlier)
    return repairs


async def _history(bus: Client, name: str) -> list[Change]:
    try:
        return await bus.changes(f"route:{name}", limit=_SEARCHED)
    except HoldfastError:
        return []  # The owner of a route may lack the grant for the trail. The advice says what is unknown.


def _beginning(history: Iterable[Change]) -> GroupPosition | None:
    """Return where the route was when it got the newest condition among these changes, newest first."""
    for change in history:
        if change.action == "set route" and not (change.before and _changed(change) <= _UNRELATED):
            return change.position
    return None


def _changed(change: Change) -> set[str]:
    return {*change.before, *change.after}


def _repair(name: str, history: Iterable[Change]) -> Repair:
    began = _beginning(history)
    return Repair(command("route repair", name, from_=began or "earliest"), "" if began else _UNKNOWN_START)
