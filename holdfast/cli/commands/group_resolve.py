"""``holdfast group retry``, ``dead-letter`` and ``discard``: act on one stuck record."""

from __future__ import annotations

from typing import Annotated

import typer

from holdfast.cli.commands.group_records import Name, Replay, Yes
from holdfast.cli.framework.confirming import confirm
from holdfast.cli.framework.options import DEFAULT_ENDPOINTS, Endpoints, Json, Timeout, record_place
from holdfast.cli.output.printing import note, print_json, say

Place = Annotated[str, typer.Argument(metavar="PLACE", help="The record, such as 'orders[0]@17'.")]
_TIMEOUT = 10.0


def retry(
    name: Name,
    place: Place,
    replay: Replay = None,
    endpoints: Endpoints = DEFAULT_ENDPOINTS,
    timeout: Timeout = _TIMEOUT,
    as_json: Json = False,
) -> None:
    """Retry a waiting or parked record now, or clear a suspect."""
    from holdfast.cli.framework.session import with_client

    at = record_place(place, "PLACE")
    held_by = with_client(
        endpoints, lambda bus: bus.retry_record(name, at, replay=replay, timeout=timeout)
    ).held_by
    _report(place, "is already delivered" if held_by else "is due now", held_by, as_json)


def dead_letter(
    name: Name,
    place: Place,
    replay: Replay = None,
    endpoints: Endpoints = DEFAULT_ENDPOINTS,
    timeout: Timeout = _TIMEOUT,
    as_json: Json = False,
) -> None:
    """Move a stuck record to the group's dead-letter topic."""
    from holdfast.cli.framework.session import with_client

    at = record_place(place, "PLACE")
    done = with_client(
        endpoints, lambda bus: bus.dead_letter_record(name, at, replay=replay, timeout=timeout)
    )
    _report(place, "is a dead letter now", done.held_by, as_json)


def discard(
    name: Name,
    place: Place,
    replay: Replay = None,
    yes: Yes = False,
    endpoints: Endpoints = DEFAULT_ENDPOINTS,
    timeout: Timeout = _TIMEOUT,
    as_json: Json = False,
) -> None:
    """Settle a stuck record without handling it."""
    from holdfast.cli.framework.session import with_client

    at = record_place(place, "PLACE")
    confirm(yes, f"this settles {place} unhandled", f"Settle {place} unhandled?", "nothing was settled")
    done = with_client(endpoints, lambda bus: bus.discard_record(name, at, replay=replay, timeout=timeout))
    _report(place, "was discarded", done.held_by, as_json)


def _report(place: str, outcome: str, held_by: str | None, as_json: bool) -> None:
    if as_json:
        print_json({"record": place, "held_by": held_by})
        return
    say(f"{place} {outcome}")
    if held_by:
        note(f"worker {held_by} holds the record, and may still handle it; restart that worker if it hangs")
