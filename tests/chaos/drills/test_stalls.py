"""A drill may be slow, but it may not stand still."""

import asyncio
from pathlib import Path
from types import SimpleNamespace

import pytest

from holdfast.chaos.drills.scene import Scene
from holdfast.chaos.drills.stage import unless_stalled
from tests.support.clocks import in_virtual_time


@in_virtual_time
async def test_the_limit_counts_from_the_last_step():
    clock = asyncio.get_running_loop().time
    began = clock()
    scene = Scene(None, SimpleNamespace(now=lambda: clock() - began), None, Path(), print)

    async def play():
        async with unless_stalled(scene, 120):
            for _ in range(5):
                await asyncio.sleep(100)
                scene.say("a step")
            await asyncio.Event().wait()

    with pytest.raises(TimeoutError):
        await play()
    assert scene.now() == pytest.approx(620)
