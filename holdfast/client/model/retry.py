"""Describes how often a failed record is tried, and how long it waits between attempts."""

from __future__ import annotations

from dataclasses import dataclass

from holdfast.client.model.times import Duration, seconds_of
from holdfast.settings.groups import RETRY_SETTINGS
from holdfast.settings.wire import write_setting
from holdfast.v1 import bus_pb2


@dataclass(frozen=True, slots=True, init=False)
class Retry:
    """Sets how often a record is attempted, and the delays between attempts.

    For a field that is None, an existing group keeps its value, and a new group gets the default.

    Attributes:
        attempts: the number of attempts, up to 1,000, after which a record becomes a dead letter. The
            default, 0, means no limit.
        initial: seconds before the second attempt; default 1.
        maximum: the maximum delay in seconds, up to seven days; default 60.
        multiplier: the factor by which each delay grows, 1 to 10; default 2.
        jitter: the fraction by which a delay may be longer or shorter, 0 to 1; default 0.1.

    Raises:
        InvalidArgumentError: a number is out of range.
    """

    attempts: int | None = None
    initial: float | None = None
    maximum: float | None = None
    multiplier: float | None = None
    jitter: float | None = None

    def __init__(
        self,
        attempts: int | None = None,
        initial: Duration | None = None,
        maximum: Duration | None = None,
        multiplier: float | None = None,
        jitter: float | None = None,
    ) -> None:
        object.__setattr__(self, "attempts", attempts)
        object.__setattr__(self, "initial", seconds_of(initial, "retry.initial"))
        object.__setattr__(self, "maximum", seconds_of(maximum, "retry.maximum"))
        object.__setattr__(self, "multiplier", multiplier)
        object.__setattr__(self, "jitter", jitter)
        for name, setting in RETRY_SETTINGS.items():
            setting.check(getattr(self, name))
        if self.initial is not None and self.maximum is not None and self.initial > self.maximum:
            raise RETRY_SETTINGS["initial"].invalid("must be 0 seconds to retry.maximum")

    def message(self) -> bus_pb2.RetryPolicy:
        """Return the policy as a protobuf message, without the fields that are None."""
        found = bus_pb2.GroupDefinition()
        for name, setting in RETRY_SETTINGS.items():
            if (value := getattr(self, name)) is not None:
                write_setting(found, setting, value)
        return found.retry
