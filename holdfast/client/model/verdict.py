"""Defines the one form in which an outcome travels from a handler or the application to the member."""

from __future__ import annotations

from enum import Enum
from typing import NamedTuple

from holdfast.client.model.times import Duration


class Outcome(Enum):
    """Names the ways to settle a record."""

    #: The record was handled.
    ACK = "ack"
    #: The record failed and uses up an attempt. It is delivered again unless that was its last attempt.
    RETRY = "retry"
    #: Moves the record to the dead-letter topic without a retry.
    REJECT = "reject"
    #: The record is set aside, and uses up no attempt.
    PARK = "park"
    #: The record is given back as if it had not been delivered, and uses up no attempt.
    RELEASE = "release"


class Verdict(NamedTuple):
    """Holds an outcome with its error text and delay.

    Attributes:
        error: the error text, of which the brokers keep 200 bytes.
        delay: for RETRY and PARK, the seconds until the next delivery. With None, a retry follows the group's
            policy, and a parked record waits until it is restored.
    """

    outcome: Outcome
    error: str = ""
    delay: Duration | None = None


class PlannedRetry(Verdict):
    """Marks the verdict of ``RetryLater``, whose error text is a reason to wait."""

    __slots__ = ()


ACK = Verdict(Outcome.ACK)
RELEASE = Verdict(Outcome.RELEASE)
