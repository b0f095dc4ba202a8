"""Hints that the machine cannot have are a note of `doctor`, because nobody can turn them on."""

import json
from unittest.mock import Mock

import pytest

from holdfast.operations.data_files import of_hints
from holdfast.storage.hints import support

from .scene import Scene


@pytest.mark.not_with_secure("has a broker of its own")
@pytest.mark.parametrize(("platform", "byteorder"), [("darwin", "little"), ("linux", "big")])
async def test_a_healthy_broker_on_another_platform_passes(
    tmp_path, monkeypatch, capsys, platform, byteorder
):
    monkeypatch.setattr(support, "sys", Mock(platform=platform, byteorder=byteorder, maxsize=2**63 - 1))
    async with Scene(tmp_path, monkeypatch) as scene:
        await scene.begin()
        await scene.run("holdfast doctor --json", status=0)
    (note,) = json.loads(capsys.readouterr().out)["notes"]
    assert (note["kind"], note["level"]) == ("hints_off", "note")
    assert "little-endian Linux" in note["advice"]


def test_the_wording_of_another_release_makes_no_difference():
    brokers = [
        Mock(node_id=name, info=Mock(hints_off="In other words.", hints_unsupported=name == "n2"))
        for name in ("n1", "n2")
    ]
    (curable,), (lasting,) = of_hints(Mock(brokers=brokers))
    assert (curable.title[-2:], lasting.title[-2:]) == ("n1", "n2")
