"""Defines the results that flows return: settled, refused, charged and deliverable records."""

from __future__ import annotations

from typing import NamedTuple

from holdfast.cluster.delivery.partition.leases import Refused
from holdfast.common.offset_runs import Range
from holdfast.errors import LeaseExpiredError


class Outcome(NamedTuple):
    """Holds the result of a settle."""

    settled: list[Range]  # The group must propose these ranges to the log.
    refused: list[Refused]


class Charged(NamedTuple):
    """Identifies a record whose retry row has to change; it waits until the flow learns the outcome."""

    offset: int
    queue_id: int


class Nacked(NamedTuple):
    """Holds the result of a nack; if both fields are None, there is nothing to propose."""

    #: The failed attempt to store. Giving a record back counts as one only if it happens too often.
    charge: Charged | None = None
    refused: Refused | None = None


class Run(NamedTuple):
    """Describes consecutive records that may be delivered together."""

    first: int
    stop: int | None  # This offset is excluded. None means the end of the log.
    # If true, the records are read for the first time, so the flow's limits apply to them.
    fresh: bool = True


class Single(NamedTuple):
    """Identifies a failed record that is due."""

    offset: int


def expired(first: int, end: int) -> Refused:
    """Build the refusal for an expired lease of ``first`` up to, not including, ``end``."""
    return Refused(
        first,
        end - 1,
        LeaseExpiredError(
            f"the lease of offsets {first}..{end - 1} is over, or void after a seek or an earlier record's "
            "failure; what is not settled is delivered again"
        ),
    )
