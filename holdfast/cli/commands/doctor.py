"""Defines ``holdfast doctor``, which shows the problems that need a person."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING

from holdfast.cli.framework.command import Session, command
from holdfast.cli.output.printing import attributes, quoting
from holdfast.cli.output.results import Result
from holdfast.text import shell
from holdfast.text.pauses import paused_since

if TYPE_CHECKING:
    from holdfast.operations.findings import Finding

#: Warnings exit with 3, because status 2 means wrong usage in every command.
_EXIT_STATUS = {"good": 0, "bad": 1, "warn": 3}
_LABELS = {"bad": "error", "warn": "warning"}
_MAX_OF_A_KIND = 50


@command(timeout=5.0)
def doctor(session: Session) -> Result:
    """Show what needs a person now, and what to do.

    The exit code is 0 if all is well, 3 if there are only warnings, and 1 if there is an error or no broker
    answers. A check that cannot run, or that you lack the grant for, is a warning. The comparison of the
    brokers' digests is an exception: it needs an administrator, and is otherwise skipped with a note.

    Example: holdfast doctor
    Example: holdfast doctor --json
    """
    from holdfast.operations.checkup import check_up

    checkup = session.call(
        lambda bus: check_up(bus, limit=_MAX_OF_A_KIND, whole=True, timeout=session.timeout)
    )
    found, pauses = checkup.findings, checkup.recent_pauses
    worst = found[0].level if found else "good"
    facts: dict[str, object] = {"status": _LABELS.get(worst, "ok"), "findings": list(map(_as_dict, found))}
    text = map(_describe, found) if found else "nothing needs a person now"
    if pauses:
        facts["recent_pauses"] = [{"group": name, "paused_at": since} for name, since in pauses]
    notes = [
        f"note: group {name} has been {paused_since(since)}; "
        f"to resume it: {shell.command('group resume', name)}"
        for name, since in pauses
    ]
    if checkup.uncompared:
        facts["digests_uncompared"] = checkup.uncompared
        notes.append(f"note: the brokers' digests were not compared: {checkup.uncompared}")
    if checkup.caveats:
        facts["caveats"] = list(checkup.caveats)
        notes += [f"note: {each}" for each in checkup.caveats]
    if checkup.notes:
        facts["notes"] = [_as_dict(each) | {"level": "note"} for each in checkup.notes]
        notes += [line for each in checkup.notes for line in _describe(each, "note")]
    return Result(facts, text, notes, exit_code=_EXIT_STATUS[worst])


def _as_dict(finding: Finding) -> dict[str, object]:
    changed = {"level": _LABELS[finding.level], "command": finding.command or None}
    return attributes(finding, "kind level title advice command") | changed


def _describe(finding: Finding, label: str = "") -> Iterator[str]:
    yield quoting(f"{label or _LABELS[finding.level]}: {finding.title}", *finding.quotes)
    yield quoting(f"  {finding.advice}", *finding.quotes)
    if finding.command:
        yield f"  next: {finding.command}"
