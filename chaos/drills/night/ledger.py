"""Counts the calls of each record in a file that the drill and its workers share.

The file is mapped into memory, so a million calls cost no system call, and the counts survive a worker.
"""

from __future__ import annotations

import mmap
from enum import IntEnum
from pathlib import Path


class Stage(IntEnum):
    """Says how far the operator has come. A worker acts by the stage, and counts its calls under it."""

    NIGHT = 0
    #: The operator looks at reports, deploys, pauses and changes the leader. No failed record is due.
    MORNING = 1
    RESTORE = 2
    RETRY = 3
    REDRIVE = 4


class Kind(IntEnum):
    """Says what the handler does with a record."""

    #: The record fails at night, and waits for hours.
    RETRY = 0
    #: The record is parked at night.
    PARKED = 1
    #: The record is parked at night, and parked again when it is restored.
    RELAPSING = 2
    #: The record becomes a dead letter at night.
    DEAD = 3
    #: The record succeeds at once.
    HEALTHY = 4
    #: The record succeeds after a second.
    JOB = 5
    #: The record's call runs until the drill releases it.
    HELD = 6
    #: The record fails again and again with a short delay, until the drill releases it.
    FLAPPING = 7


#: The file begins with these two numbers. Each record then has a count for each stage, and its last attempt.
_STAGE, _RELEASED, _HEAD = 0, 1, 2
_COLUMNS = len(Stage) + 1
_NUMBER_BYTES = 4


def value_of(kind: Kind, number: int) -> bytes:
    """Encode a record's value."""
    return b"%d %d" % (kind, number)


def parse(value: bytes) -> tuple[Kind, int]:
    """Decode a record's value into its kind and its number."""
    kind, number = value.split()
    return Kind(int(kind)), int(number)


class Ledger:
    """Holds the calls of one group's records, by the records' numbers."""

    def __init__(self, path: Path) -> None:
        with path.open("r+b") as file:
            self._map = mmap.mmap(file.fileno(), 0)
        self._numbers = memoryview(self._map).cast("I")

    @classmethod
    def create(cls, path: Path, records: int) -> Ledger:
        """Create an empty ledger for up to so many records."""
        with path.open("wb") as file:
            file.truncate((_HEAD + records * _COLUMNS) * _NUMBER_BYTES)
        return cls(path)

    def close(self) -> None:
        self._numbers.release()
        self._map.close()

    @property
    def stage(self) -> Stage:
        return Stage(self._numbers[_STAGE])

    @stage.setter
    def stage(self, stage: Stage) -> None:
        self._numbers[_STAGE] = stage

    def release(self, end: int) -> None:
        """Let the held and the flapping records below a number succeed."""
        self._numbers[_RELEASED] = end

    def is_released(self, number: int) -> bool:
        return number < self._numbers[_RELEASED]

    def note_call(self, number: int, stage: Stage, attempt: int) -> None:
        row = _HEAD + number * _COLUMNS
        self._numbers[row + stage] += 1
        self._numbers[row + len(Stage)] = attempt

    def calls(self, stage: Stage, numbers: range) -> list[int]:
        """Return how often each of these records was called in a stage."""
        return self._column(stage, numbers)

    def attempts(self, numbers: range) -> list[int]:
        """Return the attempt of each record's last call, or 0 if the record had no call."""
        return self._column(len(Stage), numbers)

    def _column(self, column: int, numbers: range) -> list[int]:
        first, end = (_HEAD + number * _COLUMNS for number in (numbers.start, numbers.stop))
        return self._numbers[first + column : end : _COLUMNS].tolist()
