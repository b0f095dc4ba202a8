"""``holdfast doctor``: what needs a person now."""

from __future__ import annotations

import typer

from holdfast.cli.framework.options import DEFAULT_ENDPOINTS, Endpoints, Json, Timeout
from holdfast.cli.output.printing import print_json, say

#: Status 2 means wrong usage in every command.
_EXIT_STATUS = {"good": 0, "bad": 1, "warn": 3}
_LABELS = {"bad": "error", "warn": "warning"}
_MAX_OF_A_KIND = 50


def doctor(endpoints: Endpoints = DEFAULT_ENDPOINTS, timeout: Timeout = 5.0, as_json: Json = False) -> None:
    """Show what needs a person now, and what to do.

    The exit code is 0 without findings, 3 if there are only warnings, and 1 if there is an error or no broker
    answers. A check that fails or is not permitted is a warning.
    """
    from holdfast.cli.framework.session import with_client
    from holdfast.operations.checkup import check_up

    found = with_client(
        endpoints, lambda bus: check_up(bus, limit=_MAX_OF_A_KIND, whole=True, timeout=timeout)
    ).findings
    worst = found[0].level if found else "good"
    if as_json:
        rows = [
            {
                "kind": it.kind,
                "level": _LABELS[it.level],
                "title": it.title,
                "advice": it.advice,
                "command": it.command or None,
            }
            for it in found
        ]
        print_json({"status": _LABELS.get(worst, "ok"), "findings": rows})
    elif not found:
        say("nothing needs a person now")
    else:
        for finding in found:
            say(f"{_LABELS[finding.level]}: {finding.title}")
            say(f"  {finding.advice}")
            if finding.command:
                say(f"  next: {finding.command}")
    raise typer.Exit(_EXIT_STATUS[worst])
