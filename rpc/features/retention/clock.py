"""Tells retention the time, and makes it wait after a clock has jumped far ahead.

A deleted record does not come back when the clock is corrected. So a large jump ahead counts only once it
has lasted for a while; until then retention goes on by the time from before the jump.
"""

from __future__ import annotations

import logging
from datetime import timedelta
from typing import NamedTuple

from holdfast.cluster.raft.log_clock import LARGE_JUMP_US
from holdfast.rpc.node.steady_clock import SteadyClock

logger = logging.getLogger(__name__)


class Times(NamedTuple):
    """Holds the wall time and the log time that retention goes by, in microseconds since the Unix epoch."""

    wall_us: int
    log_us: int


class RetentionClock:
    """Steadies the wall clock and the log clock of one broker, and logs when they are not to be believed.

    Args:
        wait_s: how long a large jump ahead has to last before it counts.
    """

    def __init__(self, wait_s: float) -> None:
        self._wait_s = wait_s
        self._wall = SteadyClock(wait_s)
        self._log = SteadyClock(wait_s)
        self._waits = False
        self._log_ahead = False

    def follow(self, stamp_us: int, now: float) -> None:
        """Take the time of the newest log entry as the reference, at the start and as a follower.

        A broker whose clock was wrong from its start sees no jump, except against the log.
        """
        self._wall.set(stamp_us, now)
        self._log.set(stamp_us, now)

    def read(self, wall_us: int, log_us: int, now: float) -> Times:
        """Return the times that the leader's retention goes by."""
        times = Times(self._wall.read(wall_us, now), self._log.read(log_us, now))
        self._report_wait(max(self._wall.doubted_us, self._log.doubted_us))
        self._report_log_ahead(log_us - wall_us)
        return times

    def _report_wait(self, doubted_us: int) -> None:
        waited, self._waits = self._waits, doubted_us > 0
        if self._waits and not waited:
            logger.info(
                "the time has advanced by %s at once; in case a clock is wrong, retention counts that "
                "time only after %s (maintenance.clock_jump_wait_ms)",
                _duration(doubted_us),
                timedelta(seconds=round(self._wait_s)),
            )
        elif waited and not self._waits:
            logger.info("retention uses the current time again")

    def _report_log_ahead(self, ahead_us: int) -> None:
        was, self._log_ahead = self._log_ahead, ahead_us >= LARGE_JUMP_US
        if self._log_ahead and not was:
            logger.warning(
                "the log's clock is %s ahead of this broker's wall clock, and so are the append times of new "
                "records; check the clocks of all brokers, then run: holdfast cluster rewind-clock",
                _duration(ahead_us),
                extra={"ahead_s": ahead_us // 1_000_000},
            )
        elif was and not self._log_ahead:
            logger.info("the log's clock is no longer far ahead of the wall clock")


def _duration(time_us: int) -> timedelta:
    return timedelta(seconds=time_us // 1_000_000)
