"""How clients hold back: the retry budget, circuit breakers and pauses, in virtual time."""

from __future__ import annotations

import random

import pytest

from holdfast.client.options import ClientOptions
from holdfast.client.publishing.pauses import Pauses
from holdfast.client.transport.backoff import Backoff
from holdfast.client.transport.circuit_breaker import CircuitBreaker
from holdfast.client.transport.connection import Connection
from holdfast.client.transport.effects import REAL
from holdfast.client.transport.endpoint import Endpoint
from holdfast.client.transport.retry_budget import PER_SECOND, RetryBudget
from holdfast.errors import OverloadedError, QuotaExceededError, UnavailableError
from tests.support.manual_clock import ManualClock


def calls_during_an_outage(share: float, served: int, callers: int, seconds: float) -> int:
    """Tries again of ``callers`` that all fail for so long, after ``served`` answers."""
    clock = ManualClock()
    budget = RetryBudget(share, clock)
    for _ in range(served):
        budget.answered()
    jitter = random.Random(7).random
    gone = UnavailableError("gone")
    waits = [(clock.now, Backoff(jitter=jitter, budget=budget.take)) for _ in range(callers)]
    end, tries = clock.now + seconds, 0
    while True:
        waits.sort(key=lambda wait: wait[0])
        due, backoff = waits.pop(0)
        if due > end:
            return tries
        clock.now = max(clock.now, due)
        tries += 1
        waits.append((clock.now + backoff.delay(gone), backoff))


def test_failures_do_not_multiply_the_load() -> None:
    # Saved up are 100, 10 a second are earned, and each caller's first call is no try again.
    most = 50 + 100 + PER_SECOND * 60 + 50
    assert calls_during_an_outage(0.2, 0, 50, 60.0) <= most
    # Without a budget these callers would make thousands.
    assert calls_during_an_outage(0.2, 1 << 20, 50, 60.0) > 3 * most


def test_answers_refill_the_retry_budget() -> None:
    budget = RetryBudget(0.2, ManualClock())
    while not budget.take():
        pass
    wait = budget.take()
    for _ in range(20):
        budget.answered()
    assert budget.take() < wait
    assert budget.taken == 103


def test_idle_time_refills_the_retry_budget_only_up_to_its_cap() -> None:
    clock = ManualClock()
    budget = RetryBudget(0.0, clock)
    for _ in range(101):
        wait = budget.take()
    assert wait == pytest.approx(1 / PER_SECOND)
    clock.now += 3600.0
    assert [budget.take() for _ in range(100)] == [0.0] * 100
    assert budget.take() > 0


def test_abandoned_calls_leave_no_debt_in_the_retry_budget() -> None:
    budget = RetryBudget(0.2, ManualClock())
    # 200 calls a second fail for a minute, and many give up. A stream that begins again comes after them.
    waits = [budget.take() for _ in range(12_000)]
    assert max(waits) <= 5.0


def test_a_failing_broker_is_avoided_for_longer_each_time() -> None:
    clock = ManualClock()
    breaker = CircuitBreaker(3, clock, jitter=lambda: 1.0)
    pauses = []
    for _ in range(2):
        breaker.failed()
        assert breaker.admits()
    for _ in range(7):
        breaker.failed()
        breaker.failed()  # a call that was under way as well
        assert not breaker.admits()
        pauses.append(breaker.until - clock.now)
        clock.now = breaker.until
        assert breaker.admits()
        assert not breaker.admits()  # one call finds out for all
    assert pauses == pytest.approx([0.5, 1, 2, 4, 8, 10, 10])
    assert breaker.openings == 7
    breaker.answered()
    assert breaker.admits()
    assert breaker.admits()
    breaker.failed()
    assert breaker.admits()  # failures in a row count


async def test_the_search_copes_with_a_leader_that_leaves_the_cluster() -> None:
    connection = Connection("127.0.0.1:1", ClientOptions())
    gone = Endpoint("127.0.0.1:2", REAL.channel, REAL.credentials(ClientOptions()))
    assert await connection._or_follower(gone, 1.0) is gone


async def test_reading_the_address_does_not_change_the_circuit_breakers() -> None:
    connection = Connection("127.0.0.1:1,127.0.0.1:2", ClientOptions(breaker_failures=1))
    first, second = connection._endpoint("127.0.0.1:1"), connection._endpoint("127.0.0.1:2")
    assert connection.any() is first
    connection.failed(first, UnavailableError("gone"))
    assert connection.any() is second
    connection.failed(second, UnavailableError("gone"))
    pauses = [connection._breakers[each].until for each in (first, second)]
    assert connection.address == first.address
    assert [connection._breakers[each].until for each in (first, second)] == pauses


def test_a_breaker_with_a_limit_of_zero_never_opens() -> None:
    breaker = CircuitBreaker(0, ManualClock(), jitter=lambda: 1.0)
    for _ in range(100):
        breaker.failed()
    assert breaker.admits()
    assert not breaker.openings


def test_a_refusal_of_one_topic_holds_up_no_other() -> None:
    clock = ManualClock()
    pauses = Pauses(clock, jitter=lambda: 1.0)
    assert not pauses.left("a")
    error = QuotaExceededError("too much", metadata={"topic": "a"}, retry_after_ms=2_000)
    assert pauses.refused(error) == pytest.approx(3.0)  # not before its time, and not with all the others
    assert pauses.left("a") == pytest.approx(3.0)
    assert not pauses.left("b")
    assert pauses.refusal("b") is None
    clock.now += 2.0
    refusal = pauses.refusal("a")
    assert isinstance(refusal, QuotaExceededError)
    assert (refusal.retry_after_ms, refusal.metadata) == (1_000, {"topic": "a"})
    clock.now += 1.0
    assert not pauses.left("a")
    assert pauses.refusal("a") is None
    assert pauses.refused_count == 1


def test_a_topic_that_is_refused_again_and_again_is_tried_less_often() -> None:
    clock = ManualClock()
    pauses = Pauses(clock, jitter=lambda: 0.0)
    waits = []
    for _ in range(7):
        waits.append(pauses.refused(QuotaExceededError("", metadata={"topic": "a"}, retry_after_ms=150)))
        clock.now += waits[-1]
    assert waits == pytest.approx([0.15, 0.2, 0.4, 0.8, 1.6, 2, 2])
    pauses.served("a")
    error = QuotaExceededError("", metadata={"topic": "a"}, retry_after_ms=5_000)
    assert pauses.refused(error) == pytest.approx(5.0)


def test_a_broker_without_room_holds_up_all_topics() -> None:
    clock = ManualClock()
    pauses = Pauses(clock, jitter=lambda: 0.0)
    pauses.refused(OverloadedError("full", retry_after_ms=100))
    assert pauses.left("a") == pauses.left("b") == pytest.approx(0.1)
    assert pauses.refusal("a") is not None


def test_overlapping_pauses_merge() -> None:
    clock = ManualClock()
    pauses = Pauses(clock, jitter=lambda: 0.0)
    assert pauses.hint("a", 400) == pytest.approx(0.4)
    clock.now += 0.1
    assert pauses.hint("a", 100) == pytest.approx(0.3)  # the longer one counts
    assert pauses.hint("a", 500) == pytest.approx(0.5)
    assert pauses.seconds == pytest.approx(0.6)
    assert pauses.refusal("a") is None  # a hint refuses nothing
    assert pauses.hint("a", 1 << 31) == pytest.approx(30.0)
