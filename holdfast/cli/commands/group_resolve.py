"""``holdfast group retry``, ``dead-letter`` and ``discard``: act on stuck records."""

from __future__ import annotations

from typing import TYPE_CHECKING, Annotated

import typer

from holdfast.cli.commands.group_records import Name, Replay, Yes
from holdfast.cli.framework.confirming import confirm
from holdfast.cli.framework.options import DEFAULT_ENDPOINTS, Endpoints, Json, Timeout, record_place
from holdfast.cli.output.printing import note, print_json, print_result, say
from holdfast.text.sizes import counted

if TYPE_CHECKING:
    from holdfast.operations.by_error import Action

Place = Annotated[str | None, typer.Argument(metavar="[PLACE]", help="The record, such as 'orders[0]@17'.")]
_ERROR_HELP = "Instead of PLACE: all records whose last error has this class or this whole text."
Error = Annotated[str | None, typer.Option("--error", metavar="ERROR", help=_ERROR_HELP)]
_TIMEOUT = 10.0


def retry(
    name: Name,
    place: Place = None,
    error: Error = None,
    replay: Replay = None,
    endpoints: Endpoints = DEFAULT_ENDPOINTS,
    timeout: Timeout = _TIMEOUT,
    as_json: Json = False,
) -> None:
    """Retry a waiting or parked record now."""
    from holdfast.cli.framework.session import with_client

    if place is None or error is not None:
        _resolve_error("retry", name, place, error, replay, endpoints, timeout, as_json)
        return
    at = record_place(place, "PLACE")
    held_by = with_client(
        endpoints, lambda bus: bus.retry_record(name, at, replay=replay, timeout=timeout)
    ).held_by
    _report(place, "is already delivered" if held_by else "is due now", held_by, as_json)


def dead_letter(
    name: Name,
    place: Place = None,
    error: Error = None,
    replay: Replay = None,
    endpoints: Endpoints = DEFAULT_ENDPOINTS,
    timeout: Timeout = _TIMEOUT,
    as_json: Json = False,
) -> None:
    """Move a stuck record to the group's dead-letter topic."""
    from holdfast.cli.framework.session import with_client

    if place is None or error is not None:
        _resolve_error("dead-letter", name, place, error, replay, endpoints, timeout, as_json)
        return
    at = record_place(place, "PLACE")
    done = with_client(
        endpoints, lambda bus: bus.dead_letter_record(name, at, replay=replay, timeout=timeout)
    )
    _report(place, "is a dead letter now", done.held_by, as_json)


def discard(
    name: Name,
    place: Place = None,
    error: Error = None,
    replay: Replay = None,
    yes: Yes = False,
    endpoints: Endpoints = DEFAULT_ENDPOINTS,
    timeout: Timeout = _TIMEOUT,
    as_json: Json = False,
) -> None:
    """Settle a stuck record without handling it."""
    from holdfast.cli.framework.session import with_client

    if place is None or error is not None:
        _resolve_error("discard", name, place, error, replay, endpoints, timeout, as_json, yes=yes)
        return
    at = record_place(place, "PLACE")
    confirm(yes, f"this settles {place} unhandled", f"Settle {place} unhandled?", "nothing was settled")
    done = with_client(endpoints, lambda bus: bus.discard_record(name, at, replay=replay, timeout=timeout))
    _report(place, "was discarded", done.held_by, as_json)


def _resolve_error(
    action: Action,
    name: str,
    place: str | None,
    error: str | None,
    replay: str | None,
    endpoints: Endpoints,
    timeout: float,
    as_json: bool,
    *,
    yes: bool = True,
) -> None:
    from holdfast.cli.framework.session import with_client
    from holdfast.operations.by_error import resolve_all, with_error

    if place is not None or not error:
        raise typer.BadParameter("give either PLACE or --error")
    waiting = with_client(endpoints, lambda bus: bus.retries(name, replay=replay, timeout=timeout))
    records = with_error(waiting, error)
    what = f"{counted(len(records), 'record')} unhandled"
    confirm(yes or not records, f"this settles {what}", f"Settle {what}?", "nothing was settled")
    done = with_client(endpoints, lambda bus: resolve_all(bus, name, action, records, replay, timeout))
    held = sum(bool(each.held_by) for each in done)
    text = f"{action}: {len(done):,} of {counted(len(waiting), 'failed record')}"
    print_result(text, {"records": len(done), "held": held}, as_json=as_json)
    if held:
        note(f"workers hold {held:,} of these records, and may still handle them")


def _report(place: str, outcome: str, held_by: str | None, as_json: bool) -> None:
    if as_json:
        print_json({"record": place, "held_by": held_by})
        return
    say(f"{place} {outcome}")
    if held_by:
        note(f"worker {held_by} holds the record, and may still handle it; restart that worker if it hangs")
