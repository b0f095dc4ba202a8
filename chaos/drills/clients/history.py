"""Records what the drill gave the program, and what the program printed."""

from __future__ import annotations

from dataclasses import dataclass, field
from enum import Enum

#: The drill gives its named replay this name.
REPLAY = "again"


class ProgramError(Exception):
    """The program ended, stood still or broke the contract, so the drill cannot go on."""


class Step(Enum):
    """Names the steps of a run. Each value completes the words "while the drill"."""

    START = "waited for the first records"
    FREEZE_FOLLOWER = "froze a follower"
    FREEZE_LEADER = "froze the leader"
    LOSE_ANSWERS = "lost answers and cut the connections"
    KILL_LEADER = "killed the leader"
    UPDATE = "updated the group and started a second copy"
    FAIL = "sent failing records"
    OUTLAST_LEASE = "sent a record that takes longer than its lease"
    STOP = "stopped a copy with SIGTERM"

    @property
    def is_fault(self) -> bool:
        """Tell whether a correct client can lose a lease in this step."""
        return self in (Step.FREEZE_FOLLOWER, Step.FREEZE_LEADER, Step.LOSE_ANSWERS, Step.KILL_LEADER)


@dataclass(slots=True)
class Run:
    """Describes one call of the handler. A call that failed or was cut off is never finished."""

    copy: int
    attempts: int
    started: float
    finished: float | None = None


@dataclass(slots=True)
class Record:
    """Describes one line of the program's input. The times are seconds of the drill's clock."""

    key: str
    value: str
    failures: int
    step: Step
    given: float
    published: float | None = None
    runs: list[Run] = field(default_factory=list)

    @property
    def finished(self) -> float | None:
        """Return when a handler first finished the record."""
        return min((run.finished for run in self.runs if run.finished is not None), default=None)


@dataclass(slots=True)
class History:
    """Holds all that the judge needs.

    Attributes:
        records: by value, in the order in which the program was given them.
        stored: the keys and values in the topic at the end. Those of one key are in the topic's order.
        to_replay: the values that the named replay covers, or None if the drill has started no replay.
        replayed: the values that the program got from the replay, in that order.
        exit_status: of the copy that got SIGTERM, or None if that copy did not end.
    """

    records: dict[str, Record] = field(default_factory=dict)
    stored: list[tuple[str, str]] = field(default_factory=list)
    to_replay: list[str] | None = None
    replayed: list[str] = field(default_factory=list)
    exit_status: int | None = None

    def add(self, key: str, step: Step, now: float, milliseconds: int = 0, failures: int = 0) -> Record:
        """Make the next record, whose handler sleeps and fails as its value says."""
        value = f"{len(self.records) + 1}:{milliseconds}:{failures}"
        record = self.records[value] = Record(key, value, failures, step, now)
        return record

    def hear(self, copy: int, line: str, now: float) -> None:
        """Take a line of a copy's output.

        Raises:
            ProgramError: the contract does not allow the line.
        """
        match line.split():
            case []:
                pass
            case ["published", value] if value in self.records:
                self.records[value].published = now
            case ["started", value, attempts] if value in self.records and attempts.isdecimal():
                self.records[value].runs.append(Run(copy, int(attempts), now))
            case ["finished", value] if value in self.records:
                runs = [run for run in self.records[value].runs if run.copy == copy and run.finished is None]
                if not runs:
                    raise ProgramError(f"printed 'finished {value}' without 'started {value} ATTEMPTS'")
                runs[-1].finished = now
            case ["replayed", value, name] if value in self.records and self.to_replay is not None:
                if name != REPLAY:
                    raise ProgramError(f"printed {line.strip()[:200]!r}, but the replay's name is {REPLAY!r}")
                self.replayed.append(value)
            case _:
                raise ProgramError(
                    f"printed {line.strip()[:200]!r}. It may print only 'published VALUE', 'started VALUE "
                    "ATTEMPTS' and 'finished VALUE', with a VALUE from its input. Send logs to stderr"
                )

    def awaited(self) -> str:
        """Say what a program that stands still has left undone, and what to check."""
        for record in self.records.values():
            if record.published is None:
                return (
                    f"it did not print 'published {record.value}'. Check that it reads stdin, flushes "
                    "stdout, and retries a failed Publish on another connection"
                )
        for record in self.records.values():
            if record.finished is None:
                return (
                    f"it did not print 'finished {record.value}'. Check that it acks each success, nacks "
                    "each failure, and retries a failed Receive on another connection"
                )
        if self.to_replay and not self.replayed:
            return (
                "it printed no line 'replayed VALUE NAME'. Check that it sets takes_replays in each Receive, "
                "and reads the response's field replay"
            )
        return "it did not ack the records that it had finished"
