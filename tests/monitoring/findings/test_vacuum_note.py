"""Gaps that are small beside the quota are a note of `doctor`, and its command closes them."""

import json
import re

import pytest

from holdfast.rpc.services.monitoring import slack_watch
from holdfast.storage.identity import open_existing
from tests.support.single_records import publish_singly
from tests.support.waiting import eventually

from .scene import Scene


@pytest.mark.not_with_secure("has a broker of its own")
async def test_following_the_note_frees_the_space(tmp_path, monkeypatch, capsys):
    async def doctor(*options):
        await scene.doctor(lambda found: not found)
        await scene.run(" ".join(["holdfast doctor", *options]), status=0)
        return capsys.readouterr().out

    def has_large_gaps(activity):
        return any(name == "slack" and value > 5 << 20 for _, name, _, value in activity.readings)

    monkeypatch.setattr(slack_watch, "_KEPT_S", 0.2)
    async with Scene(tmp_path, monkeypatch) as scene:
        bus = await scene.begin()
        await bus.create_topic("clicks", partitions=1)
        await scene.stop("n1")
        with open_existing(tmp_path / "n1") as (store, *_):
            publish_singly(store, [("clicks", 1_100), ("clicks", 1_100), ("orders", 1_100)] * 2_500)
        await scene.start("n1")
        assert "vacuum" not in await doctor()

        await bus.change_topic("clicks", retention="1s")
        await eventually(bus.activity, has_large_gaps)
        text = await doctor()
        assert "note: A vacuum would free about" in text
        (note,) = json.loads(await doctor("--json"))["notes"]
        assert (note["kind"], note["level"]) == ("sparse_pages", "note")
        before = (await bus.status()).data_bytes
        await scene.stop("n1")
        await scene.run(re.search(r"next: (.+)", text)[1].replace("DIR", str(tmp_path / "n1")))
        await scene.start("n1")
        capsys.readouterr()
        assert "vacuum" not in await doctor()
        assert (await bus.status()).data_bytes < 0.6 * before
        assert len([each async for each in bus.replay("orders")]) == 2_500
