"""Names the causes for which a group delivers a record again."""

from __future__ import annotations

from enum import StrEnum


class Cause(StrEnum):
    """Names a cause, as ``group describe`` and the metrics show it."""

    FAILURE = "failure"  # The record, or an earlier one in its order, was nacked or parked.
    DEATH = "death"
    SILENCE = "silence"
    MAX_LEASE = "max_lease"
    RECONNECTION = "reconnection"
    LEADER_CHANGE = "leader_change"
    HANDOVER = "handover"  # The member gave the record back or left, or the partition moved.
    SEEK = "seek"
    RECALL = "recall"  # The leader asked for the records that the member had not begun.
