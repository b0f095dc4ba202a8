"""A healthy cluster at work gives `doctor` nothing to report."""

import pytest

from holdfast import GroupDefinition, Nack
from holdfast.operations.checkup import check_up

from .rows_access import secure
from .scene import Scene

pytestmark = pytest.mark.not_with_secure("has certificates of its own")


@pytest.fixture
async def scene(tmp_path, monkeypatch):
    async with Scene(tmp_path, monkeypatch) as scene:
        yield scene


async def titles(bus, *kinds):
    found = (await check_up(bus, limit=50, whole=True, timeout=10)).findings
    return [each.title for each in found if each.kind in kinds]


@pytest.mark.parametrize("reader", ["member", "receive"])
async def test_a_few_failures_among_many_attempts_are_no_storm(scene, reader):
    bus = await scene.begin()
    await bus.create_group("billing", GroupDefinition(topics=["orders"], ordering="none"))
    await bus.publish_many("orders", [b"1"] * 200)
    if reader == "member":
        async with bus.join("billing") as member:
            async for record in member:
                await (record.nack() if record.offset < 10 else record.ack())
                if record.offset == 199:
                    break
    else:
        records = await bus.receive("billing", max_records=200, wait=30)
        await bus.settle([it.token for it in records[10:]], nacks=[Nack(it.token) for it in records[:10]])
    assert await titles(bus, "failed_attempts") == []


async def test_the_callers_authority_may_lie_in_its_home_folder(scene, monkeypatch):
    (scene.folder / "own.crt").write_bytes((await secure(scene)).authority().cert)
    monkeypatch.setenv("HOME", str(scene.folder))
    assert await titles(await scene.connect(ca="~/own.crt"), "expiry", "unchecked") == []
