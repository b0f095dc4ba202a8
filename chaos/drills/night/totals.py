"""Compares the totals in the metrics, ``doctor``, ``group describe`` and the console with the truth.

Each function takes what a report has printed, and yields a sentence for each figure that is wrong.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterator, Mapping, Sequence
from typing import NamedTuple, TypeAlias

#: This holds the true value of each figure, or the values that can be true.
_Figures: TypeAlias = dict[str, int | range]


class Totals(NamedTuple):
    """Holds what is true of a group that reads the topic of its name.

    Attributes:
        retrying: the records that wait for a retry or are parked.
        parked: the records that are parked until somebody restores them.
        are_retries_old: all retries are old enough to count as stuck, as parked records always do.
    """

    group: str
    lag: int
    retrying: int
    parked: int
    dead_letters: int = 0
    are_retries_old: bool = True

    @property
    def stuck(self) -> range:
        """Return the numbers of stuck records that can be true."""
        return range(self.retrying if self.are_retries_old else self.parked, self.retrying + 1)

    @property
    def dead_topic(self) -> str:
        return dead_topic(self.group)


def dead_topic(group: str) -> str:
    """Return the name of a group's dead-letter topic."""
    return f"{group}.dead"


def in_metrics(page: str, groups: Sequence[Totals]) -> Iterator[str]:
    """Check a scrape of the leader."""

    def total(name: str, label: str, value: str) -> int:
        series = rf'(?m)^holdfast_{name}{{(?:[^}}]*,)?{label}="{re.escape(value)}"[^}}]*}} (\S+)$'
        return round(sum(map(float, re.findall(series, page))))

    for it in groups:
        true: _Figures = {"lag": it.lag, "retrying": it.retrying, "parked": it.parked, "stuck": it.stuck}
        shown = {name: total(f"group_{name}", "group", it.group) for name in true}
        true["dead letters"] = it.dead_letters
        shown["dead letters"] = total("dead_letters_waiting", "topic", it.dead_topic)
        yield from _differences(it.group, shown, true)


def in_description(output: str, true: Totals) -> Iterator[str]:
    """Check the output of ``group describe --json``."""
    group = json.loads(output)
    shown = {name: group["diagnosis"][name] for name in ("lag", "waiting", "stuck")}
    shown["retrying"] = sum(each["retrying"] for each in group["partitions"])
    expected: _Figures = {
        "lag": true.lag,
        "waiting": true.lag,
        "stuck": true.stuck,
        "retrying": true.retrying,
    }
    yield from _differences(true.group, shown, expected)


def in_doctor(output: str, groups: Sequence[Totals]) -> Iterator[str]:
    """Check the output of ``doctor --json``."""
    yield from _in_findings("\n".join(each["title"] for each in json.loads(output)["findings"]), groups)


def in_overview(page: str, groups: Sequence[Totals]) -> Iterator[str]:
    """Check the findings on the console's overview."""
    yield from _in_findings(page, groups)


def in_group_page(page: str, true: Totals) -> Iterator[str]:
    """Check the tiles on a group's page of the console."""
    tiles = {
        "lag": r"<dt>Lag</dt><dd><strong[^>]*>([\d,]+)<",
        "retrying": r"<dt>Retries</dt><dd><strong[^>]*>([\d,]+)<",
        "parked": r"<dt>Retries</dt>.*?<span>([\d,]+) parked",
    }
    shown = {name: _number(pattern, page) for name, pattern in tiles.items()}
    yield from _differences(true.group, shown, {name: getattr(true, name) for name in tiles})


def _in_findings(findings: str, groups: Sequence[Totals]) -> Iterator[str]:
    for it in groups:
        own = re.search(rf"has been stuck in {it.group} .*", findings)
        # A finding about a single stuck record has no count.
        stuck = (_number(r"one of ([\d,]+) stuck", own[0]) or 1) if own else 0
        letters = _number(rf"{re.escape(it.dead_topic)} holds ([\d,]+) dead letter", findings) or 0
        shown = {"stuck": stuck, "dead letters": letters}
        yield from _differences(it.group, shown, {"stuck": it.stuck, "dead letters": it.dead_letters})


def _number(pattern: str, text: str) -> int | None:
    found = re.search(pattern, text)
    return int(found[1].replace(",", "")) if found else None


def _differences(group: str, shown: Mapping[str, int | None], true: _Figures) -> Iterator[str]:
    for name, value in true.items():
        right = value if isinstance(value, range) else range(value, value + 1)
        if shown[name] is None or shown[name] not in right:
            wanted = f"{right[0]} to {right[-1]}" if len(right) > 1 else right[0]
            yield f"{name} of {group} is {shown[name]} instead of {wanted}"
