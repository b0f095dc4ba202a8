"""Limits the records that a handler receives and begins, by its breaker. No I/O, no clock."""

from __future__ import annotations

from collections import deque

from holdfast.client.handlers.definition.breaker import Breaker, Circuit, CircuitState
from holdfast.client.handlers.scheduling.job import Call, Decision, Pause, Resume, Warn
from holdfast.client.model.types import Record
from holdfast.client.model.verdict import Outcome

_NOTHING = 0
_ONE = 1


class FlowControl:
    """Tracks the breaker of one handler, and the limit last sent to brokers.

    Args:
        breaker: the breaker's settings. With None, failures never pause delivery.
    """

    def __init__(self, breaker: Breaker | None) -> None:
        self._circuit = None if breaker is None else Circuit(breaker)
        #: The trial call that decides whether a half-open breaker closes.
        self._trial: Call | None = None
        #: The number of records that brokers may send: 0, 1, or None for as many as fit.
        self._limit: int | None = None
        #: Each partition's last handled offset, and the failed first attempts since the last ack.
        self._handled: dict[tuple[str, int], int] = {}
        self._newly_failed: deque[tuple[str, int, int]] = deque(maxlen=breaker.failures if breaker else 0)
        self._has_deferred = False

    @property
    def flows(self) -> bool:
        """Tell whether brokers may send as many records as there is room for."""
        return self._limit is None

    @property
    def shut(self) -> bool:
        """Tell whether delivery is paused."""
        return self._limit == _NOTHING

    @property
    def tries(self) -> bool:
        """Tell whether one trial record may come and no trial is running."""
        return self._limit == _ONE and self._trial is None

    @property
    def resting(self) -> bool:
        """Tell whether the breaker is open; ``tick`` will half-open it."""
        return self._circuit is not None and self._circuit.state is CircuitState.OPEN

    @property
    def begins(self) -> bool:
        """Tell whether waiting records may be begun."""
        return self._trial is None or self._circuit is None or self._circuit.state is CircuitState.CLOSED

    def begun(self, call: Call) -> None:
        """Note the start of a call; it is the trial if the breaker is half-open."""
        if self._circuit is not None and self._circuit.state is CircuitState.HALF_OPEN:
            self._trial = call

    def defer_retry(self, now: float) -> bool:
        """Reopen the breaker if its trial needs a first attempt instead of a retry; return True if so."""
        self._has_deferred = self.tries and self._circuit is not None and self._circuit.defer_retry(now)
        return self._has_deferred

    def ended(self, call: Call, now: float, out: list[Decision], *, is_refused: bool) -> bool:
        """Note a call's outcomes, and tell whether ``steer`` is due.

        Args:
            is_refused: the handler raised ``RetryLater`` for its record alone, which the breaker ignores.
        """
        if trial := call is self._trial:
            self._trial = None
        outcomes = {job.verdict.outcome for job in call.batch if job.verdict is not None}
        outcome = Outcome.RETRY if Outcome.RETRY in outcomes else Outcome.ACK
        counts = outcome in outcomes and not (is_refused and outcome is Outcome.RETRY)
        return (counts and self._judge(call.record, outcome, now, out, trial=trial)) or trial

    def _judge(
        self, record: Record, outcome: Outcome, now: float, out: list[Decision], *, trial: bool
    ) -> bool:
        """Pass a success or a failure to the breaker; return True if that opened or closed it.

        Calls that began before the breaker opened are ignored, because they say nothing about a recovery.
        """
        circuit = self._circuit
        if circuit is None or (circuit.state is CircuitState.HALF_OPEN and not trial):
            return False
        if outcome is Outcome.ACK:
            self._handled[record.topic, record.partition] = record.offset
            self._newly_failed.clear()
        elif not trial and self._is_bad(record):
            return False
        elif record.attempt == 1:
            self._newly_failed.append((record.topic, record.partition, record.offset))
        self._has_deferred = False
        if outcome is Outcome.ACK and circuit.succeeded():
            out.append(Warn("the breaker closes: the record on trial was handled"))
            return True
        if outcome is Outcome.RETRY and circuit.failed(now, is_retry=record.attempt > 1):
            failed = "the record on trial failed, too" if trial else "too many failures in a row"
            rest = f"nothing is handled here for {circuit.rest:g} s, then one record is tried"
            out.append(Warn(f"the breaker opens: {failed}; {rest}"))
            return True
        return False

    def _is_bad(self, record: Record) -> bool:
        """Tell whether the record is at fault, not an outage: a later record succeeded since it failed."""
        partition_id = record.topic, record.partition
        is_passed = record.attempt > 1 and record.offset < self._handled.get(partition_id, 0)
        return is_passed and (*partition_id, record.offset) not in self._newly_failed

    def end_rest(self, now: float) -> None:
        """Make the breaker's next trial due now."""
        if self._circuit is not None:
            self._circuit.end_rest(now)

    def tick(self, now: float, out: list[Decision]) -> bool:
        """Half-open the breaker once its pause is over; return True if it did so now."""
        if self._circuit is None or not self._circuit.tick(now):
            return False
        if not self._has_deferred:
            out.append(Warn("the breaker half-opens: one record is tried"))
        return True

    def steer(self, out: list[Decision], *, shut: bool, again: bool) -> None:
        """Pause or resume delivery if the limit has changed.

        Args:
            shut: pause delivery, whatever the breaker's state is.
            again: ask for another trial record if the breaker is half-open.
        """
        limit: int | None = None
        if shut or self.resting:
            limit = _NOTHING
        elif self._circuit is not None and self._circuit.state is CircuitState.HALF_OPEN:
            limit = _ONE
        if limit != self._limit or (again and limit == _ONE):
            out.append(Pause(self.resting) if limit == _NOTHING else Resume(limit))
        self._limit = limit
