"""Defines what a history says of a group whose operator stops work. Its handlers never fail or die."""

from __future__ import annotations

from typing import Literal

import msgspec

StopKind = Literal["pause", "rate", "erase", "withdraw", "discard", "filter"]


class JobQueued(msgspec.Struct, tag=True, gc=False):
    """Holds an acknowledged record.

    Attributes:
        queue: is the same for the records that the group keeps in order.
        at: when the publish began.
    """

    job: int
    queue: str
    offset: int
    at: float


class JobBegun(msgspec.Struct, tag=True, gc=False):
    """Says that a handler was called with a record. ``transaction`` lists the jobs that commit together."""

    client: str
    job: int
    attempt: int
    at: float
    transaction: list[int] = []


class JobsDue(msgspec.Struct, tag=True, gc=False):
    """Says that the group has been resumed, and has had the time to finish its work."""


class WorkStopped(msgspec.Struct, tag=True, gc=False):
    """Describes an operator's action after which some calls must not begin.

    Attributes:
        jobs: the records that it removes. A pause and a rate of one record per hour concern all records.
        since: when the action had succeeded, or None if it may have had no effect.
        until: when the operator began to undo it, or None.
    """

    kind: StopKind
    jobs: list[int] = []
    since: float | None = None
    until: float | None = None


class StreamOpen(msgspec.Struct, tag=True, gc=False):
    """Holds when a worker was welcomed, and when it saw that stream break or began to stop."""

    client: str
    since: float
    until: float | None = None


class HookBegun(msgspec.Struct, tag=True, gc=False):
    """Says that a worker's ``on_assigned`` or ``on_revoked`` was called."""

    client: str
    at: float


RecallEvent = JobQueued | JobBegun | JobsDue | WorkStopped | StreamOpen | HookBegun
