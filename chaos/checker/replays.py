"""Judges named replays: each gives the handled records of its window again, marked and at its rate."""

from __future__ import annotations

import math
from collections import Counter

from holdfast.chaos.checker.promises import Findings
from holdfast.chaos.checker.replay_events import HandlerCalled, Place, ReplayRun
from holdfast.chaos.checker.view import View

#: A rate is exceeded beyond this share, for clocks that drift, and this many records, for changes of leader.
_RATE_SHARE, _RATE_SLACK = 1.1, 10


def check(view: View, findings: Findings) -> None:
    """Compare the calls of each replay with the live calls of its group."""
    first_calls: dict[str, dict[Place, HandlerCalled]] = {"": {}}
    for call in view.of(HandlerCalled):
        if call.for_replays != bool(call.replay):
            findings.add("replay-mark", f"the wrong function or mark: {call}")
        if call.running > call.concurrency:
            findings.add("replay-slots", f"{call.worker} runs {call.running} calls, not {call.concurrency}")
        first_calls.setdefault(call.replay, {}).setdefault(call.place, call)
    for run in view.of(ReplayRun):
        live, replayed = first_calls[""], first_calls.get(run.name, {})
        _check_window(run, live, replayed, findings)
        _check_rate(run, replayed, findings)
        _check_counts(run, replayed, findings)
        for place, count in Counter(run.outputs).items():
            if count > 1:
                findings.add("replay-twice", f"replay {run.name} has committed {place} {count} times")
        if run.started is not None and not run.outcome:
            findings.add("replay-stuck", f"replay {run.name} did not end")


def _check_window(
    run: ReplayRun, live: dict[Place, HandlerCalled], replayed: dict[Place, HandlerCalled], findings: Findings
) -> None:
    # At most once, a record can be settled without a call, live or replayed.
    lossless = run.semantics != "at_most_once"
    started = math.inf if run.started is None else run.started
    for place, call in replayed.items():
        if call.key == run.skips_key:
            findings.add("replay-foreign", f"replay {run.name} has delivered {place}, which does not match")
        elif lossless and (place not in live or live[place].at > min(call.at, started)):
            findings.add("replay-foreign", f"replay {run.name} has delivered {place}, which was not handled")
    if run.outcome == "done" and lossless:
        done = set(run.outputs) if run.semantics == "exactly_once" else replayed.keys()
        for (partition, offset), call in live.items():
            wanted = offset < run.committed.get(partition, 0) and call.key != run.skips_key
            if wanted and call.place not in done:
                findings.add("replay-lost", f"replay {run.name} is done without {call.place}")


def _check_counts(run: ReplayRun, replayed: dict[Place, HandlerCalled], findings: Findings) -> None:
    if run.total is None or run.counted is None:
        return
    if run.total < run.settled:
        findings.add("replay-lost", f"replay {run.name} covers {run.total} of {run.settled} settled records")
    # At most once, a record counts as handled when it is sent, and may never reach its handler.
    if run.counted < len(replayed) or (run.counted > len(replayed) and run.semantics != "at_most_once"):
        findings.add(
            "replay-count", f"replay {run.name} reports {run.counted} of {len(replayed)} handled records"
        )


def _check_rate(run: ReplayRun, replayed: dict[Place, HandlerCalled], findings: Findings) -> None:
    for count, call in enumerate(replayed.values(), 1):
        seconds = call.at - run.asked
        if count > seconds * run.rate * _RATE_SHARE + _RATE_SLACK:
            detail = (
                f"replay {run.name} has delivered {count} records in {seconds:.2f} s at a rate of {run.rate}"
            )
            findings.add("replay-rate", detail)
            return
