"""Judges withdrawals: they remove the selected records with all copies or not at all, and no others."""

from __future__ import annotations

from holdfast.chaos.checker.erasure_events import MustStay, WithdrawalAsked, WithdrawalsAtRest
from holdfast.chaos.checker.promises import Findings
from holdfast.chaos.checker.view import View


def check(view: View, findings: Findings) -> None:
    """Compare what was published and withdrawn with what brokers hold."""
    for asked in view.of(WithdrawalAsked):
        if asked.counted != len(asked.covers):
            findings.add("withdrawn-other", f"the preview of {asked.covers} counted {asked.counted} records")
        for node, ids in asked.readable.items():
            for name in sorted(set(asked.covers).intersection(ids)):
                findings.add("withdrawn-readable", f"{node} had {name} when its withdrawal returned")
    for rest in view.of(WithdrawalsAtRest):
        _check_rest(view, rest, findings)


def _check_rest(view: View, rest: WithdrawalsAtRest, findings: Findings) -> None:
    held, anywhere = set(rest.records), {name for _, name in rest.records}
    if rest.running:
        findings.add("erase-stuck", f"{rest.running} erasures or withdrawals have not finished")
    kept = view.of(MustStay)
    topics = sorted({topic for each in kept for topic in each.topics})
    for asked in view.of(WithdrawalAsked):
        if left := sorted(anywhere.intersection(asked.covers)):
            if asked.returned:
                findings.add("withdrawn-readable", f"{left} or copies of them are there at rest")
            elif any((topic, name) not in held for topic in topics for name in asked.covers):
                findings.add("withdrawn-partly", f"of {asked.covers}, {left} or copies of them are left")
    for each in kept:
        for topic, name in sorted({(topic, name) for topic in each.topics for name in each.ids} - held):
            findings.add("withdrawn-other", f"{topic} lacks {name}, which no withdrawal covers")
