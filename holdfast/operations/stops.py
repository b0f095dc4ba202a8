"""Finds the groups in which partitions have stopped."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace

from holdfast import GroupDiagnosis, GroupInfo
from holdfast.operations.findings import Finding
from holdfast.text.stops import needs_look, stop_in_words


def with_stops(
    found: Iterable[Finding], diagnoses: Mapping[str, GroupDiagnosis], groups: Sequence[GroupInfo]
) -> list[Finding]:
    """Add a finding for each reason for which partitions have stopped.

    Such a finding replaces the warning that a partition of the group is filling. A parked record that stops
    its partition is one trouble, so the finding about that stuck record gets the stop's words.
    """
    result = list(found)
    with_tenants = {it.name for it in groups if it.definition and it.definition.fair_by}
    stopped = [it for it in diagnoses.values() if any(map(needs_look, it.stops))]
    for diagnosis in stopped:
        name, page = diagnosis.group, ("groups", diagnosis.group)
        result = [it for it in result if (it.kind, it.page) != ("near_pause", page)]
        stuck = next((at for at, it in enumerate(result) if (it.kind, it.page) == ("stuck", page)), None)
        for stop in filter(needs_look, diagnosis.stops):
            facts, advice, command = stop_in_words(name, stop, has_tenants=name in with_tenants)
            if stop.reason == "parked" and stuck is not None:
                # The finding's own advice may end with a user's error, so it stays last.
                advice = f"{facts[0].upper()}{facts[1:]}. {advice} {result[stuck].advice}"
                result[stuck] = replace(result[stuck], advice=advice)
            else:
                result.append(Finding("stopped", "warn", f"In group {name}, {facts}", advice, page, command))
    return result
