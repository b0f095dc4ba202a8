"""Defines the archive's events for telemetry."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class Archived:
    """Reports records that the leader has moved to the archive, with the bytes of their batches."""

    topic: str
    records: int
    size: int


@dataclass(frozen=True, slots=True)
class ArchiveRequest:
    """Reports one request to the archive's store: ``read``, ``write``, ``delete`` or ``names``."""

    method: str
    size: int
    seconds: float
    failed: bool
