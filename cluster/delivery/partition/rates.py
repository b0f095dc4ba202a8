"""Limits rates by the generic cell rate algorithm (GCRA, ITU-T I.371): one time for each account."""

from __future__ import annotations

import math
from itertools import islice
from typing import NamedTuple

#: At most this many accounts are tracked. Beyond that, the least recently served account is forgotten, and
#: can get one extra burst.
MOST_RATED = 100_000


class Rate(NamedTuple):
    """Holds the seconds between two records (0 means no limit), and how many may come at once."""

    interval: float
    burst: int

    @classmethod
    def of(cls, records: float, seconds: int = 1) -> Rate:
        """Return a rate whose burst is a tenth of a second's records, and at least one."""
        return cls(seconds / records if records else 0.0, max(1, int(records / (10 * seconds))))


NO_RATE = Rate.of(0)


class _Refund(NamedTuple):
    """Holds an account's records that have paid already, and the seconds of its rate that it had used."""

    records: int
    used: float
    lapses_at: float


class RateHistory:
    """Tracks how much of its rate each account has used.

    A refund lets an account have as many records again as it has given back. Its clock stands still
    meanwhile, so it goes on exactly as if its member had kept them. Suppose that the rate is one record a
    minute, and a record comes back after 10 s. It is sent again at 15 s, and the next record at 65 s.
    A refund lapses once the rate would have paid for its records anyway, so a long pause saves up nothing.

    Attributes:
        lasts_until: from this time on, every account may have a whole burst again.
    """

    def __init__(self) -> None:
        #: This maps each account to the time from which it may have a whole burst again. The least recently
        #: served account comes first.
        self.due: dict[int, float] = {}
        self.lasts_until = 0.0
        self._refunds: dict[int, _Refund] = {}

    def time_of(self, account: int, rate: Rate, now: float, records: int = 1) -> float:
        """Return the time from which the rate allows this many records, up to a burst."""
        return self.due.get(account, now) - (rate.burst - records) * rate.interval

    def available(self, account: int, rate: Rate, now: float) -> int:
        """Return how many records the rate allows now, which is negative while the account is in debt."""
        if refund := self._refund_of(account, now):
            return refund.records
        # The small margin prevents a loop in which a rounding error makes the timer fire just too early.
        spare = (now - self.time_of(account, rate, now) + 1e-7) / rate.interval
        return min(math.floor(spare) + 1, rate.burst)

    def spend(self, account: int, rate: Rate, now: float, records: int = 1) -> None:
        """Count delivered records."""
        due = self.due
        if refund := self._refund_of(account, now):
            self._keep_refund(account, rate, now, refund.records - records, refund.used)
            due[account], records = now + refund.used, max(records - refund.records, 0)
        due[account] = until = max(due.pop(account, now), now) + records * rate.interval
        self.lasts_until = max(self.lasts_until, until)
        # Each call adds at most one entry and evicts up to two, so expired entries cannot pile up.
        for oldest in list(islice(due, 2)):
            if due[oldest] > now and len(due) <= MOST_RATED:
                break
            del due[oldest]

    def refund(self, account: int, rate: Rate, now: float, records: int) -> None:
        """Let an account have this many records again, which were delivered and have come back."""
        had = self._refund_of(account, now) or _Refund(0, max(self.due.get(account, now) - now, 0.0), now)
        self._keep_refund(account, rate, now, had.records + records, had.used)

    def has_refund(self, account: int, now: float) -> bool:
        """Tell whether an account may have records that have paid already; safe from any thread."""
        return self._refund_of(account, now) is not None

    def _refund_of(self, account: int, now: float) -> _Refund | None:
        refund = self._refunds.get(account)
        return refund if refund is not None and now < refund.lapses_at else None

    def _keep_refund(self, account: int, rate: Rate, now: float, records: int, used: float) -> None:
        refunds = self._refunds
        refunds.pop(account, None)
        if records > 0:
            refunds[account] = _Refund(records, used, now + used + records * rate.interval)
        for oldest in list(islice(refunds, 2)):
            if refunds[oldest].lapses_at <= now or len(refunds) > MOST_RATED:
                del refunds[oldest]

    def change(self, old: Rate, new: Rate, now: float) -> None:
        """Count each account's last record as if it was sent under the new rate, and forget earlier ones."""
        self._refunds.clear()
        used = self.due.items() if new.interval else ()
        self.due = {account: min(due - old.interval, now) + new.interval for account, due in used}
        self.lasts_until = max(self.due.values(), default=0.0)
