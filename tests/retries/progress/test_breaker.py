"""A breaker opens in an outage, and does not let bad records hold healthy ones back."""

from __future__ import annotations

from typing import Any

import pytest

from holdfast import Breaker, Record, Retry
from holdfast.client.handlers import runner
from holdfast.testing import TestBus


@pytest.fixture(autouse=True)
def _rare_sweeps(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(runner, "SWEEP", 5.0)


def start(bus: TestBus, seconds: float = 0, **options: Any) -> list[Record]:
    """Start a handler that fails for bad records after some seconds, and return the handled records."""
    handled: list[Record] = []
    bus.create_topic("t", 1)

    @bus.subscriber("t", group="g", **{"ordering": "key", "breaker": Breaker(), **options})
    async def handle(record: Record) -> None:
        if record.value == b"bad":
            await bus.clock.sleep(seconds)
            raise ConnectionError
        handled.append(record)

    return handled


@pytest.mark.parametrize(("breaker", "opens"), [(Breaker(), True), (Breaker(within=30), False)])
async def test_slow_failures_open_the_breaker_unless_it_has_a_window(breaker: Breaker, opens: bool) -> None:
    async with TestBus() as bus:
        start(bus, 30, breaker=breaker)
        for _ in range(20):
            await bus.publish("t", b"bad")
        await bus.advance(900)
        assert (len(bus.calls("g")) <= 15) == opens


async def test_retries_of_a_few_bad_records_among_successes_do_not_open_the_breaker() -> None:
    async with TestBus() as bus:
        handled = start(bus)
        for _ in range(4):
            await bus.publish("t", b"bad")
        for number in range(1, 5):
            await bus.publish("t", b"good")
            await bus.settle()
            assert len(handled) == number
            await bus.advance(200)


@pytest.mark.parametrize("ordering", ["key", "partition"])
async def test_an_outage_with_one_record_opens_it_and_saves_attempts(ordering: str) -> None:
    async with TestBus() as bus:
        start(bus, ordering=ordering, retry=Retry(initial=1, maximum=1))
        await bus.publish("t", b"good", "k")
        await bus.publish("t", b"bad", "k")
        await bus.advance(900)
        # The trials come after 15, 30, 60, 120, 240 and 300 seconds.
        assert bus.attempts("g")[1:] == list(range(1, 17))


@pytest.mark.parametrize("fair_by", [None, "key"])
async def test_after_an_outage_the_trial_is_the_retry_that_failed_least(fair_by: str | None) -> None:
    async with TestBus() as bus:
        bus.create_topic("t", 1)
        retry, handled = Retry(initial=10, maximum=10), []

        @bus.subscriber("t", group="g", ordering="key", breaker=Breaker(2), retry=retry, fair_by=fair_by)
        async def handle(record: Record) -> None:
            if record.value == b"bad" or (record.value == b"victim" and record.attempt == 1):
                raise ConnectionError
            handled.append(record.value)

        for number, value in enumerate([b"bad", b"good"] * 5 + [b"victim"] * 2):
            await bus.publish("t", value, str(number))
            await bus.advance(35 if number == 9 else 0)
        await bus.advance(25)
        assert handled.count(b"victim") == 2


async def test_a_new_record_waits_only_one_rest_once_the_trials_are_retries() -> None:
    async with TestBus() as bus:
        handled = start(bus, breaker=Breaker(failures=2, rest=15))
        for number in range(6):
            await bus.publish("t", b"bad", str(number))
        # Four new records fail their trials, which doubles the pause to 240 s. The next trial is a retry.
        while max(bus.attempts("g"), default=0) < 2:
            await bus.advance(1)
        assert bus.attempts("g") == [1] * 6 + [2]
        await bus.publish("t", b"good", "new")
        await bus.advance(15 + runner.SWEEP)
        assert len(handled) == 1
