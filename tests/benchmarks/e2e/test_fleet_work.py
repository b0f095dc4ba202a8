"""The benchmark of a fleet gives Holdfast no work that NATS lacks."""

from contextlib import nullcontext
from unittest.mock import AsyncMock

import pytest

from benchmarks.compare.table import OURS
from benchmarks.fleet.command import _fleet_of
from benchmarks.rivals import RELEASE
from holdfast.chaos.fleet.shape import Shape, has_outbox

pytestmark = pytest.mark.not_with_secure("benchmarks choose their own security")


async def test_the_publishers_that_have_outboxes_in_the_drill_publish_directly(endpoint, tmp_path):
    shape = Shape(topics=2, groups=2, members=2, publishers=2)
    assert any(map(has_outbox, range(shape.publishers)))
    async with _fleet_of(OURS, [endpoint], shape, tmp_path) as fleet:
        assert len(fleet.ledger.events) == len(fleet.ledger.calls) == shape.publishers
    assert not list(tmp_path.glob("outbox-*"))


@pytest.mark.parametrize("system", [OURS, RELEASE])
async def test_only_the_release_runs_with_the_clients_of_the_release(endpoint, tmp_path, monkeypatch, system):
    monkeypatch.setattr("benchmarks.fleet.command.create_topics", AsyncMock())
    monkeypatch.setattr(
        "benchmarks.fleet.command.running_fleet", lambda *_, clients, releases: nullcontext(releases)
    )
    shape, release = Shape(topics=2, groups=2, members=2, publishers=2), tmp_path / "release"
    async with _fleet_of(system, [endpoint], shape, tmp_path, release) as releases:
        assert releases == [release if system == RELEASE else None]
