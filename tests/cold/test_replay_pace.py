"""While a broker reads cold data, replays take short steps, and take them in turns."""

import asyncio
from types import SimpleNamespace

import pytest

from holdfast.rpc.runtime.loading import Loading
from holdfast.rpc.services.consume.replay_pace import ReplayPace
from holdfast.storage.memory_store import MemoryStore


@pytest.mark.parametrize(
    ("is_busy", "row_s", "fewest", "most"),
    [(False, 1e-4, 4096, 4096), (True, 5e-5, 200, 500), (True, 1e-6, 1024, 1024), (True, 1, 128, 128)],
)
def test_steps_shrink_only_while_they_are_slow_and_the_disk_is_needed(is_busy, row_s, fewest, most):
    sizes = []
    pace = ReplayPace(
        SimpleNamespace(is_busy=is_busy), SimpleNamespace(monotonic=lambda: row_s * sum(sizes)), 4096
    )
    for _ in range(60):
        pace.step(sizes.append)
    assert fewest <= min(sizes[40:]) <= max(sizes[40:]) <= most


@pytest.mark.parametrize(("most", "expected"), [(1_000, [128, 256, 512, 1_000, 1_000]), (4, [4] * 5)])
def test_a_replay_begins_with_small_steps(most, expected):
    sizes, pace = [], ReplayPace(SimpleNamespace(is_busy=False), None, most)
    for _ in expected:
        pace.step(sizes.append)
    assert sizes == expected


@pytest.mark.parametrize(("is_busy", "passes"), [(False, 1), (True, 20)])
async def test_replays_take_turns_only_while_the_disk_is_needed(monkeypatch, is_busy, passes):
    monkeypatch.setattr(Loading, "is_busy", is_busy)
    loading, now = Loading(asyncio.get_running_loop(), MemoryStore(), None, int), 0

    async def replay():
        await loading.turn()
        return now

    replays = asyncio.gather(*(replay() for _ in range(20)))
    while not replays.done():
        now += 1
        await asyncio.sleep(0)
    assert len(set(await replays)) == passes
