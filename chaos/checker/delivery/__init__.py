"""Delivery of defined groups: handlers, retries, dead letters, transactions, membership, lag.

What the events mean, and to which side they err, says ``delivery_events``;
what each promise means, the function that judges it.
"""

from __future__ import annotations

from holdfast.chaos.checker.delivery import (
    at_rest,
    blame,
    calls,
    dead_letters,
    handed,
    hooks,
    lag,
    membership,
    newest,
    order,
    pauses,
    received,
    retries,
    tenants,
    transactions,
)
from holdfast.chaos.checker.delivery.sessions import conditions
from holdfast.chaos.checker.delivery.timeline import groups
from holdfast.chaos.checker.promises import Findings
from holdfast.chaos.checker.view import View


def check(view: View, findings: Findings) -> None:
    """Every promise of delivery, in n log n of the events."""
    known = conditions(view)
    found = groups(view, late=known.late_s if known is not None else 0.0)
    fates = transactions.Fates(view)
    landed = pauses.landings(view)
    for group in found:
        for flow in group.flows:
            flow.find_skipped(view)
        handed.check(view, group, findings)
        order.check(view, group, findings)
        newest.check(view, group, findings)
        tenants.check(view, group, findings)
        retries.check(view, group, known, findings)
        blame.check(view, group, known, findings)
        at_rest.check(view, group, fates.did_nothing, known, findings)
        pauses.check(landed, group, known, findings)
    dead_letters.check(view, found, findings)
    transactions.check(view, found, fates, findings)
    membership.check(view, found, findings)
    calls.check(view, found, findings)
    hooks.check(view, found, findings)
    lag.check(view, findings)
    received.check(view, found, known.late_s if known is not None else 0.0, findings)
