"""Healthy records are handled within the promised time while other records keep failing."""

from __future__ import annotations

import os

import pytest

from holdfast.client.handlers import runner
from holdfast.cluster.delivery.partition.retry_share import RetryShare
from holdfast.cluster.delivery.partition.suspect_turns import SuspectTurns

from .mixes import SWEEP, Mix, Run, draw

pytestmark = pytest.mark.slow


@pytest.fixture(autouse=True)
def _rare_sweeps(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(runner, "SWEEP", SWEEP)


@pytest.mark.parametrize("seed", range(int(os.environ.get("PROGRESS_SEEDS", "5"))))
async def test_healthy_records_keep_moving(seed: int) -> None:
    mix = draw(seed)
    assert await Run(mix).violations() == [], mix


async def test_slow_retries_leave_time_for_healthy_records_between_two_crashes() -> None:
    mix = draw(28)
    assert sorted(set(mix.bad)) == ["fails slowly", "kills"]
    assert await Run(mix).violations() == []


async def test_the_check_finds_that_retries_always_go_first(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(RetryShare, "owed", lambda self, in_flight, credits: credits)
    mix = Mix(0, ("hangs",) * 5, options={"ordering": "key"})
    assert "a healthy record waited" in str(await Run(mix).violations())


async def test_the_check_finds_that_suspects_always_go_first(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(SuspectTurns, "rests", lambda self, now: False)
    mix = Mix(0, ("kills",), options={"ordering": "partition"})
    assert "a healthy record waited" in str(await Run(mix).violations())
