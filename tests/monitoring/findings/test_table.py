"""Each incident raises its own alert and finding, and whoever follows `doctor` has a safe cluster.

The rows are in the files ``rows_*.py`` of this folder.
"""

import re
from contextlib import aclosing
from importlib import import_module
from pathlib import Path

import pytest

from holdfast.operations.readings import RULES
from tests.support.prometheus import alert_rules, needs_promtool

from .scene import ROWS, Scene

ROOT = Path(__file__).resolve().parents[3]
for rows in sorted(Path(__file__).parent.glob("rows_*.py")):
    import_module(f".{rows.stem}", __package__)


def test_every_alert_has_a_row():
    alerts = {rule["alert"].removeprefix("Holdfast") for rule in alert_rules()}
    assert {alert for each in ROWS for alert in each.alerts} == alerts


def test_every_finding_has_a_row():
    source = "".join(path.read_text() for path in (ROOT / "holdfast/operations").glob("*.py"))
    kinds = [*re.findall(r'\b(?:Finding|_warning)\(\s*"(\w+)"', source), *RULES]
    assert len(kinds) == len(set(kinds)), "two findings share a kind, so one row would stand for both"
    assert {each.kind for each in ROWS} == set(kinds)


#: The rows of these alerts shrink a limit or fake a reading, or would take a day.
#: tests/docs/test_telemetry.py evaluates their rules on series that it makes up.
BEYOND_THE_ROWS = {"FollowerBehind", "PublishSlow", "DelayedNearlyFull", "DeadLettersWait"}


@needs_promtool
@pytest.mark.release(
    but=["a_relay_that_has_stopped", "a_backup_whose_target_is_full", "a_brokers_certificate"]
)
@pytest.mark.not_with_secure("has certificates of its own")
@pytest.mark.parametrize(
    "row", [row for row in ROWS if set(row.alerts) - BEYOND_THE_ROWS], ids=lambda row: row.play.__name__
)
async def test_an_incident_raises_its_own_alerts(row, tmp_path, monkeypatch):
    async with Scene(tmp_path, monkeypatch, scraped=True) as scene, aclosing(row.play(scene)) as steps:
        await anext(steps)
        await scene.doctor(lambda found: row.kind in found)
        await scene.watch(row.minutes)
        assert set(await scene.firing()) == set(row.alerts) - BEYOND_THE_ROWS


@pytest.mark.release(
    but=[
        "a_group_without_workers",
        "a_key_that_keeps_failing",
        "a_mark_that_a_lost_worker_holds",
        "a_dead_letter",
        "a_retention_that_is_too_short",
        "a_filter_that_cannot_read_the_value",
        "a_route_that_cannot_read_the_value",
        "a_renamed_route_beside_its_former_self",
        "a_group_that_gets_each_record_twice",
        "two_programs_in_one_group",
    ]
)
@pytest.mark.not_with_secure("has certificates of its own")
@pytest.mark.parametrize("row", ROWS, ids=lambda row: row.play.__name__)
async def test_following_the_doctor_leaves_a_safe_cluster(row, tmp_path, monkeypatch):
    async with Scene(tmp_path, monkeypatch) as scene, aclosing(row.play(scene)) as steps:
        # A row yields a function if the printed command needs a preparation, or has a placeholder.
        prepare = await anext(steps)
        finding = (await scene.doctor(lambda found: row.kind in found))[row.kind]
        if line := finding.command if prepare is None else await prepare(finding.command):
            await scene.run(line, row.status)
        with pytest.raises(StopAsyncIteration):
            await steps.asend(finding)
        await scene.doctor(lambda found: not found)

        health = await scene.bus.cluster_health()
        voters = [each.node_id for each in health.leader.members if not each.learner]
        assert health.may_fail == len(voters) // 2
        if health.may_fail:
            await scene.stop(await scene.follower())
        await scene.bus.publish("orders", b"still safe")
        assert [each.value async for each in scene.bus.replay("orders")][-1] == b"still safe"
