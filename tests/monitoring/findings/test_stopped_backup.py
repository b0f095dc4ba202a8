"""``doctor`` reports a stopped backup for a week, however often the brokers restart."""

import pytest

from .scene import Scene

pytestmark = pytest.mark.not_with_secure("has brokers of its own")

HOUR = 3600


async def test_a_restart_neither_hides_nor_prolongs_the_finding(tmp_path, monkeypatch):
    async with Scene(tmp_path, monkeypatch) as scene:
        await scene.begin()
        await scene.back_up()
        for hours, is_reported in [(25, False), (2, True), (140, True), (2, False)]:
            await scene.stop("n1")
            scene.skip(hours * HOUR)
            await scene.start("n1")
            await scene.brokers["n1"].wait_ready()
            found = await scene.doctor(lambda found: "broker_down" not in found and "no_leader" not in found)
            assert ("backup_stopped" in found) == is_reported, (hours, found)
