"""Keeps the list of findings short, and says what that leaves out."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import replace

from holdfast.operations.findings import Finding
from holdfast.text.sizes import counted


def shortened(
    found: Sequence[Finding], limit: int, unbuilt: Mapping[str, int], partial_kinds: Collection[str]
) -> Iterator[Finding]:
    """Yield the first ``limit`` findings of each kind. The last of them says how many more there are.

    Args:
        unbuilt: for some kinds, how many more findings are known, but are not among ``found``.
        partial_kinds: the kinds of which there may be even more, because the check has stopped early.
    """
    totals, seen = Counter(it.kind for it in found), Counter[str]()
    for finding in found:
        kind = finding.kind
        seen[kind] += 1
        last = min(limit, totals[kind])
        more = totals[kind] - last + unbuilt.get(kind, 0)
        if seen[kind] == last and more:
            # The title carries the count, because an advice may end with a user's error.
            count = f"{'at least ' * (kind in partial_kinds)}{counted(more, 'more finding')}"
            yield replace(finding, title=f"{finding.title} (and {count} of this kind)")
        elif seen[kind] <= last:
            yield finding
