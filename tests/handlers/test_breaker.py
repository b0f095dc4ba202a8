"""The circuit breaker, by virtual time."""

from __future__ import annotations

from typing import Any

import pytest

from holdfast.client.handlers.definition.breaker import MAX_REST, Breaker, Circuit, CircuitState
from holdfast.errors import InvalidArgumentError


def opened(at: float = 0.0, **settings: Any) -> Circuit:
    circuit = Circuit(Breaker(failures=1, **settings))
    assert circuit.failed(at)
    return circuit


def test_enough_failures_within_the_window_open_the_breaker() -> None:
    circuit = Circuit(Breaker(failures=3, within=10.0, rest=5.0))
    assert not circuit.failed(0.0)
    assert not circuit.failed(9.0)
    assert not circuit.failed(10.5), "the first lies too far back"
    assert circuit.failed(19.0), "9, 10.5 and 19 lie within ten seconds"
    assert circuit.state is CircuitState.OPEN


def test_a_success_resets_the_failure_count() -> None:
    circuit = Circuit(Breaker(failures=2))
    assert not circuit.failed(0.0)
    assert not circuit.succeeded()
    assert not circuit.failed(1.0)
    assert circuit.failed(2.0)


def test_the_breaker_half_opens_after_its_rest_and_closes_on_a_success() -> None:
    circuit = opened(100.0, rest=15.0)
    assert not circuit.tick(114.9)
    assert circuit.state is CircuitState.OPEN
    assert circuit.tick(115.0)
    assert circuit.state is CircuitState.HALF_OPEN
    assert not circuit.tick(116.0), "told once"
    assert circuit.succeeded()
    assert circuit.state is CircuitState.CLOSED


def test_an_open_breaker_ignores_failures_and_successes() -> None:
    circuit = opened(0.0, rest=15.0)
    assert not circuit.failed(14.0)
    assert not circuit.succeeded()
    assert circuit.tick(15.0), "neither put it off nor closed it"


def test_a_failed_trial_doubles_the_pause_up_to_five_minutes() -> None:
    circuit = opened(0.0, rest=15.0)
    now, rests = 0.0, []
    for _ in range(7):
        rest = circuit.rest
        assert not circuit.tick(now + rest - 0.001)
        now += rest
        assert circuit.tick(now)
        assert circuit.failed(now)
        rests.append(rest)
    assert rests == [15.0, 30.0, 60.0, 120.0, 240.0, MAX_REST, MAX_REST]


def test_a_failed_retry_resets_the_pause_for_new_records_but_not_for_retries() -> None:
    circuit = opened(0.0, rest=15.0)
    assert circuit.tick(15.0)
    assert circuit.failed(15.0)
    assert circuit.tick(45.0)
    assert circuit.failed(45.0, is_retry=True)
    assert not circuit.tick(59.9)
    assert circuit.tick(60.0)
    assert circuit.defer_retry(104.9)
    assert circuit.tick(105.0)
    assert not circuit.defer_retry(105.0)


def test_a_success_resets_the_pause() -> None:
    circuit = opened(0.0, rest=15.0)
    assert circuit.tick(15.0)
    assert circuit.failed(15.0)
    assert circuit.tick(45.0)
    assert circuit.succeeded()
    assert circuit.failed(50.0)
    assert circuit.rest == 15.0


@pytest.mark.parametrize(
    ("field", "value"),
    [
        ("failures", 0),
        ("failures", 1.5),
        ("failures", True),
        ("within", 0.0),
        ("within", float("nan")),
        ("rest", 0.0),
        ("rest", 301.0),
        ("rest", float("nan")),
    ],
)
def test_invalid_breaker_settings_are_refused(field: str, value: Any) -> None:
    with pytest.raises(InvalidArgumentError) as caught:
        Breaker(**{field: value})
    assert caught.value.metadata["field"] == f"breaker.{field}"
