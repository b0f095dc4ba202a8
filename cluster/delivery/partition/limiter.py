"""Shares a rate and a concurrency limit among those who wait for them.

The limit holds for each *account*: a tenant, or ``WHOLE`` for a whole group or replay. A *claimant* asks for
records of an account. All limits follow the same rules:

1. While claimants wait, no newcomer overtakes them. They get *turns*, the longest-waiting first.
2. While live records and a named replay both wait, the replay gets every tenth record.
3. A claimant's retries and first attempts alternate.
4. A changed limit also holds for those who already wait.
5. A record that a recall brings back does not count against the rate again, and keeps its turn.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from dataclasses import dataclass, field
from heapq import heappop, heappush

from holdfast.cluster.delivery.partition.rates import MOST_RATED, NO_RATE, Rate, RateHistory
from holdfast.cluster.delivery.partition.replay_share import ReplayShare

#: This is the only account of a limit that does not tell tenants apart.
WHOLE = 0
UNLIMITED = 1 << 62
#: A claimant loses its turn if it does not fetch within this many seconds.
_TURN_SECONDS = 0.05
#: A recalled record keeps its turn for at most this many seconds, which outlasts a short pause.
_REFUND_SECONDS = 1.0
#: After a retry has held a slot, first attempts have priority for at most this many seconds.
_MAX_YIELD = 60.0
#: If the time goes back by more than this many seconds, the clock counts as reset.
_CLOCK_SET_BACK = 1.0


@dataclass(eq=False, slots=True)
class Claimant:
    """Stands for a member, or for all partitions of a group.

    Attributes:
        resume: wakes the claimant for an account, and returns how many records it could take.
    """

    is_replay: bool
    resume: Callable[[int], int]


@dataclass(slots=True)
class _Turn:
    """Reserves an account for the claimants that were woken, until they have fetched."""

    until: float
    claimants: list[Claimant] = field(default_factory=list)


@dataclass(slots=True)
class _Retried:
    """Tracks how far a claimant's retries are ahead of its first attempts."""

    #: No first attempt has followed this many retries yet.
    lead: int = 0
    began: float = 0.0
    #: First attempts go first until this time, which is None while the last retry may still run.
    yields_until: float | None = None


class Limiter:
    """Decides how many records of an account a claimant may have. The limit is off until ``redefine``.

    Attributes:
        now: monotonic seconds, see ``advance``.
        concurrency: how many records an account may have leased at once, or 0 for no limit.
        held: the leased records of each account.
        was_on: the limit is on, or has been, so that claimants may wait.
    """

    def __init__(self) -> None:
        self.now = 0.0
        self.rate, self.concurrency, self.is_on = NO_RATE, 0, False
        self.was_on = False
        self.held: dict[int, int] = {}
        self._history = RateHistory()
        self._waiting: dict[int, dict[Claimant, None]] = {}
        self._turns: dict[int, _Turn] = {}
        self._turns_of: dict[Claimant, dict[int, None]] = {}
        #: A heap of (time, account). An entry is stale unless it matches ``_offer_at``.
        self._times: list[tuple[float, int]] = []
        self._offer_at: dict[int, float] = {}
        self._replays: set[Claimant] = set()
        self._shares: dict[int, ReplayShare] = {}
        self._retried: dict[Claimant, dict[int, _Retried]] = {}

    def redefine(self, rate: Rate, concurrency: int = 0) -> None:
        """Set the limits. The next ``advance`` checks all waiting accounts again."""
        if (rate, concurrency) != (self.rate, self.concurrency):
            self._history.change(self.rate, rate, self.now)
            self.rate, self.concurrency, self.is_on = rate, concurrency, bool(rate.interval or concurrency)
            self.was_on |= self.is_on
            self._check_all()

    def advance(self, now: float) -> None:
        """Set the current time, and wake the claimants whose turn has come."""
        if now < self.now - _CLOCK_SET_BACK:
            self._history = RateHistory()
            self._turns.clear()
            self._check_all()
        self.now = now
        while self._times and self._times[0][0] <= now:
            at, account = heappop(self._times)
            if self._offer_at.get(account) == at:
                del self._offer_at[account]
                self._offer(account)

    def next_time(self) -> float | None:
        """Return when to call ``advance`` next; None if only the end of a lease can let somebody go on."""
        return self._times[0][0] if self._times else None

    def lasts_until(self) -> float:
        """Return the time until which the limiter must be kept, because it remembers a rate's use."""
        return self._history.lasts_until

    # -- who may have records -------------------------------------------------

    def room(self, account: int, claimant: Claimant) -> int:
        """Return how many records a claimant may have now. After 0, the claimant should call ``wait``."""
        if not self.is_on:
            return UNLIMITED
        turn = self._turns.get(account)
        if turn is not None and self.now < turn.until:
            return self.free(account) if claimant in turn.claimants else 0
        return 0 if account in self._waiting else self.free(account)

    def free(self, account: int) -> int:
        """Return how many records the limit allows now, whoever waits for them."""
        slots = self.concurrency - self.held.get(account, 0) if self.concurrency else UNLIMITED
        by_rate = self._history.available(account, self.rate, self.now) if self.rate.interval else UNLIMITED
        return max(min(slots, by_rate), 0)

    def has_turn(self, account: int, claimant: Claimant) -> bool:
        """Tell whether an account is reserved for a claimant."""
        return account in self._turns and claimant in self._turns[account].claimants

    def is_waiting(self, account: int, claimant: Claimant) -> bool:
        """Tell whether a claimant is queued for an account, and so will be resumed."""
        return claimant in self._waiting.get(account, ())

    def is_behind_turn(self, claimant: Claimant) -> bool:
        """Tell whether a claimant is queued for an account that is reserved for another claimant."""
        return any(self.is_waiting(account, claimant) for account in self._turns)

    def is_waiting_for_any(self, claimant: Claimant) -> bool:
        """Tell whether a claimant is queued for at least one account."""
        return any(claimant in waiting for waiting in self._waiting.values())

    def has_slot(self, account: int) -> bool:
        """Tell whether an account is below its concurrency limit."""
        return not self.concurrency or self.held.get(account, 0) < self.concurrency

    def is_used_up(self, account: int, now: float) -> bool:
        """Tell whether the rate holds an account's records back now; safe from any thread."""
        is_early = self._history.time_of(account, self.rate, now) > now
        return account in self._waiting or (is_early and not self._history.has_refund(account, now))

    def retries_first(self, account: int, claimant: Claimant) -> int:
        """Return how many of a claimant's retries may go before its first attempts now."""
        if not self.is_on:
            return UNLIMITED
        retried = self._retried.get(claimant, {}).get(account)
        if retried is None:
            return self._step
        if self.concurrency and retried.yields_until is None:
            # One slow retry can hold a slot for as long as thousands of healthy calls, so time counts too.
            retried.yields_until = self.now + min(self.now - retried.began, _MAX_YIELD)
        return 0 if self.now < (retried.yields_until or 0.0) else max(self._step - retried.lead, 0)

    def spend(self, account: int, claimant: Claimant, firsts: int, retries: int = 0) -> None:
        """Count the first attempts and the retries that a claimant was sent."""
        if not self.is_on:
            return
        if self.rate.interval:
            self._history.spend(account, self.rate, self.now, firsts + retries)
        if self._replays:
            self._count_share(account, claimant, firsts + retries)
        if retries or claimant in self._retried:
            self._count_retries(self._retried.setdefault(claimant, {}), account, firsts, retries)

    def refund(self, account: int, claimant: Claimant, records: int, now: float) -> None:
        """Give back the rate that a claimant's recalled records have used.

        The next ``advance`` offers the refund. But nobody waits during a pause, so at its end a replay could
        take what a live record has paid for. Beside a replay, the claimant therefore gets the next turn.
        """
        if not self.rate.interval or records <= 0:
            return
        self._history.refund(account, self.rate, now, records)
        if self._replays:
            self._stop_waiting(account, claimant)
            claimant.resume(account)
            turn = self._turns.setdefault(account, _Turn(now))
            turn.until = now + _REFUND_SECONDS
            if claimant not in turn.claimants:
                turn.claimants.append(claimant)
            self._turns_of.setdefault(claimant, {})[account] = None
        self._check(account)

    def forgo_burst(self, account: int) -> None:
        """Let an unused account begin with one record instead of a whole burst."""
        self._history.spend(account, self.rate, self.now, self.rate.burst - 1)

    def begin(self, account: int) -> None:
        """Count one more leased record."""
        self.held[account] = self.held.get(account, 0) + 1

    def end(self, account: int) -> None:
        """Count one leased record less. The next ``advance`` offers its slot."""
        if left := self.held[account] - 1:
            self.held[account] = left
        else:
            del self.held[account]
        if account in self._waiting:
            self._check(account)

    # -- who waits ------------------------------------------------------------

    def wait(self, account: int, claimant: Claimant) -> None:
        """Queue a claimant for an account. If the claimant had a turn, that turn is over."""
        self._waiting.setdefault(account, {})[claimant] = None
        if claimant.is_replay:
            self._replays.add(claimant)
        self._end_turn(account, claimant)

    def end_turns(self, claimant: Claimant) -> None:
        """Pass on what a claimant has left over in its fetch."""
        for account in self._turns_of.pop(claimant, ()):
            self._end_turn(account, claimant)

    def leave(self, claimant: Claimant) -> None:
        """Forget a claimant."""
        for account in list(self._waiting):
            self._stop_waiting(account, claimant)
        self.end_turns(claimant)
        self._retried.pop(claimant, None)
        self._replays.discard(claimant)
        if not self._replays:
            self._shares.clear()

    def _stop_waiting(self, account: int, claimant: Claimant) -> None:
        if (waiting := self._waiting.get(account)) is not None:
            waiting.pop(claimant, None)
            if not waiting:
                del self._waiting[account]

    def _end_turn(self, account: int, claimant: Claimant) -> None:
        if (turn := self._turns.get(account)) is not None and claimant in turn.claimants:
            turn.claimants.remove(claimant)
            if not turn.claimants:
                del self._turns[account]
        self._check(account)

    def _check_all(self) -> None:
        self._times.clear()
        self._offer_at.clear()
        for account in self._waiting:
            self._check(account)

    def _check(self, account: int) -> None:
        """Set the time of an account's next offer, unless nobody waits, or all its slots are taken."""
        if account in self._waiting and self.has_slot(account):
            at = self._ready_at(account)
            if at < self._offer_at.get(account, math.inf):
                self._offer_at[account] = at
                heappush(self._times, (at, account))

    def _ready_at(self, account: int) -> float:
        turn = self._turns.get(account)
        # Wait until half a burst is available. That needs few wake-ups, and a late timer still does not lower
        # the rate.
        by_rate = self._history.time_of(account, self.rate, 0.0, max(1, self.rate.burst // 2))
        if self._history.has_refund(account, self.now):
            by_rate = 0.0
        return max(by_rate, 0.0 if turn is None else turn.until)

    def _offer(self, account: int) -> None:
        """Give turns to as many waiting claimants as the account has room for."""
        waiting = self._waiting.get(account)
        if waiting and self.has_slot(account) and self._ready_at(account) <= self.now:
            self._turns.pop(account, None)
            turn, left = _Turn(self.now + _TURN_SECONDS), self.free(account)
            is_replays_turn = account in self._shares and self._shares[account].is_due
            for claimant in sorted(waiting, key=lambda it: it.is_replay != is_replays_turn):
                if left <= 0:
                    break
                del waiting[claimant]
                if wanted := claimant.resume(account):
                    turn.claimants.append(claimant)
                    left -= wanted
            if not waiting:
                del self._waiting[account]
            if left <= 0:  # Otherwise the account has room for all, and a newcomer need not wait.
                self._turns[account] = turn
                for claimant in turn.claimants:
                    self._turns_of.setdefault(claimant, {})[account] = None
        self._check(account)

    # -- counting ---------------------------------------------------------------

    @property
    def _most_at_once(self) -> int:
        return min(self.rate.burst if self.rate.interval else UNLIMITED, self.concurrency or UNLIMITED)

    @property
    def _step(self) -> int:
        """Return how many retries may go in a row."""
        return max(1, self._most_at_once // 2)

    def _count_share(self, account: int, claimant: Claimant, records: int) -> None:
        if len(self._shares) >= MOST_RATED:
            self._shares.clear()
        share = self._shares.setdefault(account, ReplayShare())
        share.count(records, self._most_at_once, is_replay=claimant.is_replay)

    def _count_retries(self, known: dict[int, _Retried], account: int, firsts: int, retries: int) -> None:
        if retries:
            if len(known) >= MOST_RATED:
                known.clear()
            lead = known[account].lead if account in known else 0
            known[account] = _Retried(min(lead + retries, self._step), self.now)
        if (retried := known.get(account)) is not None:
            retried.lead = max(retried.lead - firsts, 0)
