"""Judges routes: each match is copied once and in order for its key, and nothing else is copied."""

from __future__ import annotations

from collections import Counter

from holdfast.chaos.checker.promises import Findings
from holdfast.chaos.checker.route_events import Origin, Original, RouteAtRest
from holdfast.chaos.checker.view import View


def check(view: View, findings: Findings) -> None:
    """Compare the output of each route with its sources."""
    for rest in view.of(RouteAtRest):
        originals = {each.origin: each for each in rest.originals}
        made = [copy.origin for copy in rest.copies]
        due = originals if rest.is_whole else {each: originals[each] for each in made if each in originals}
        _check_once(rest.route, due, "copy", made, findings)
        _check_once(rest.route, originals, "error", rest.letters, findings)
        _check_copies(rest, originals, findings)
        if rest.counts not in (None, found := (len(rest.copies), len(rest.letters))):
            detail = f"route {rest.route} counts {rest.counts} copies and errors, and has made {found}"
            findings.add("route-counts", detail)


def _check_once(
    route: str, originals: dict[Origin, Original], fate: str, made: list[Origin], findings: Findings
) -> None:
    what, times = "copy" if fate == "copy" else "dead letter", Counter(made)
    for origin, original in originals.items():
        if original.fate == fate and origin not in times:
            findings.add("route-lost", f"route {route} has made no {what} of {origin}")
    for origin, count in times.items():
        if origin not in originals or originals[origin].fate != fate:
            findings.add("route-foreign", f"route {route} should have made no {what} of {origin}")
        for _ in range(count - 1):
            findings.add("route-duplicate", f"route {route} has made another {what} of {origin}")


def _check_copies(rest: RouteAtRest, originals: dict[Origin, Original], findings: Findings) -> None:
    # A repair's copies may follow newer ones. They must keep their order only among themselves.
    last_rank: dict[tuple[str, str], int] = {}
    last_offset: dict[tuple[tuple[str, str], str, int], int] = {}
    for copy in rest.copies:
        original = originals.get(copy.origin)
        if original is None:
            continue
        if (copy.value, copy.key) != (original.value, original.key):
            findings.add("route-foreign", f"route {rest.route} has changed {original} into {copy}")
        topic, partition, offset = copy.origin
        repair_and_key = copy.repair, copy.key
        is_late = bool(copy.key) and original.rank < last_rank.get(repair_and_key, original.rank)
        if is_late or offset < last_offset.get((repair_and_key, topic, partition), offset):
            detail = f"route {rest.route} has copied {copy.origin} behind a later record of key {copy.key!r}"
            findings.add("route-order", detail)
        last_rank[repair_and_key], last_offset[repair_and_key, topic, partition] = original.rank, offset
