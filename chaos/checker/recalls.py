"""Judges pauses and recalls: they stop work within a second, and harm no other record."""

from __future__ import annotations

import math

from holdfast.chaos.checker.delivery.sessions import Reigns, conditions
from holdfast.chaos.checker.promises import Findings
from holdfast.chaos.checker.recall_events import (
    HookBegun,
    JobBegun,
    JobQueued,
    JobsDue,
    StreamOpen,
    WorkStopped,
)
from holdfast.chaos.checker.view import View

#: A healthy worker obeys a pause or a recall within this many seconds.
_OBEYS_S = 1.0
#: Partitions have found their owners this many seconds after the last worker has joined.
_REBALANCE_S = 3.0


class _Health:
    """Knows when workers could hear the present leader."""

    def __init__(self, view: View) -> None:
        known = conditions(view)
        self.reigns = Reigns(view, known.late_s if known else 0.0)
        self._stalls = known.stalls if known else []
        self._streams = view.of(StreamOpen)

    def is_healthy(self, client: str, since: float, until: float) -> bool:
        """Tell whether a worker had one stream to the present leader, without a stall, in a whole period."""
        return not any(began <= until and since <= ended for began, ended in self._stalls) and any(
            it.since <= since and until < min(it.until or math.inf, self.reigns.over(it.since, ""))
            for it in self._streams
            if it.client == client
        )

    def are_all_healthy(self, since: float, until: float) -> bool:
        """Tell whether every worker was healthy in a whole period."""
        return all(self.is_healthy(client, since, until) for client in {it.client for it in self._streams})


def check(view: View, findings: Findings) -> None:
    """Compare the calls and hooks of the workers with the operator's actions."""
    health = _Health(view)
    for stop in view.of(WorkStopped):
        _check_stop(stop, view.of(JobBegun), health, findings)
    _check_other_jobs(view, health, findings)
    for hook in view.of(HookBegun):
        if health.are_all_healthy(hook.at - _REBALANCE_S, hook.at):
            findings.add(
                "recall-hooks", f"{hook.client} ran a hook at {hook.at:.3f} without a cause", hook.at
            )


def _check_stop(stop: WorkStopped, calls: list[JobBegun], health: _Health, findings: Findings) -> None:
    if stop.since is None:
        return
    until = stop.until or math.inf
    late = [
        it
        for it in calls
        if stop.since + _OBEYS_S < it.at < until and (not stop.jobs or it.job in stop.jobs)
        if health.is_healthy(it.client, it.at - _OBEYS_S, it.at)
    ]
    if stop.kind == "rate":  # Each leader lets one record through.
        del late[: 1 + health.reigns.number(until) - health.reigns.number(stop.since)]
    for it in late:
        findings.add(
            "pause-ignored" if stop.kind == "pause" else "recall-missed",
            f"{it.client} began job {it.job} at {it.at:.3f}, after the {stop.kind} at {stop.since:.3f}",
            it.at,
        )


def _check_other_jobs(view: View, health: _Health, findings: Findings) -> None:
    """Check that the remaining records are handled in order, and once unless a fault meets them."""
    removed = {job for stop in view.of(WorkStopped) for job in stop.jobs}
    jobs = {it.job: it for it in view.of(JobQueued) if it.job not in removed}
    discarded = {job for stop in view.of(WorkStopped) if stop.kind == "discard" for job in stop.jobs}
    begun: dict[int, JobBegun] = {}
    newest: dict[str, int] = {}
    for call in view.of(JobBegun):
        if (job := jobs.get(call.job)) is None:
            continue
        what = f"{call.client} began job {job.job} at {call.at:.3f}"
        # A transaction is refused as a whole if one of its records was discarded, so the others run again.
        is_repeat = job.job in begun and discarded.isdisjoint(begun[job.job].transaction)
        if (call.attempt > 1 or is_repeat) and health.are_all_healthy(job.at, call.at):
            how = f"as attempt {call.attempt}" if call.attempt > 1 else "again"
            findings.add("recall-costs", f"{what} {how}", call.at)
        if job.job not in begun:
            if job.offset < newest.get(job.queue, 0):
                findings.add("recall-order", f"{what}, after a later record of {job.queue}", call.at)
            newest[job.queue] = job.offset
        begun[job.job] = call
    if view.of(JobsDue) and (left := sorted(jobs.keys() - begun)):
        findings.add("recall-lost", f"the jobs {left} were never handled")
