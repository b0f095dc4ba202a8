"""Collects the notes of a fleet's clients."""

from __future__ import annotations

import math

from holdfast.chaos.fleet.messages import Call, Event, Failure, Lag, Note, Stopping
from holdfast.chaos.fleet.shape import Shape


class Ledger:
    """Holds what was published and handled. The notes of different processes may come in any order.

    Attributes:
        deadlines: when the grace of each stopped worker ended.
        unhandled: the accepted events that a group has not finished, with that group's name.
    """

    def __init__(self, shape: Shape) -> None:
        self.shape = shape
        self.events: list[Event] = []
        self.calls: dict[tuple[str, Event], list[Call]] = {}
        self.deadlines: dict[str, float] = {}
        self.lags: list[Lag] = []
        self.failures: list[Failure] = []
        self.unhandled: set[tuple[str, Event]] = set()

    def add(self, note: Note) -> None:
        """Enter a note."""
        match note:
            case Event():
                self.events.append(note)
                for group in self.shape.readers[note.topic]:
                    if not any(call.outcome == "done" for call in self.calls.get((group.name, note), ())):
                        self.unhandled.add((group.name, note))
            case Call():
                self.calls.setdefault((note.group, note.event), []).append(note)
                if note.outcome == "done":
                    self.unhandled.discard((note.group, note.event))
            case Stopping():
                self.deadlines[note.worker] = note.deadline
            case Lag():
                self.lags.append(note)
            case Failure():
                self.failures.append(note)

    def delays(self, since: float = 0.0, until: float = math.inf) -> list[tuple[float, float]]:
        """Return when each event of a period was due, and the seconds until its first call in each group.

        Jobs are left out, because they wait for each other.
        """
        return [
            (event.due, min(call.began for call in calls) - event.due)
            for (_, event), calls in self.calls.items()
            if since <= event.due < until and not event.job_seconds
        ]

    def longest_lag(self, since: float = 0.0) -> float:
        """Return the most seconds by which an event loop of the clients has been late."""
        return max((lag.seconds for lag in self.lags if lag.at >= since), default=0.0)

    def jobs_running(self, at: float) -> int:
        """Count the calls of jobs that ran at a moment, and have ended since."""
        jobs = (call for calls in self.calls.values() for call in calls if call.event.job_seconds)
        return sum(call.began <= at < call.ended for call in jobs)
