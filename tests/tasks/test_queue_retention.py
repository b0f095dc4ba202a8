"""A queue of Celery or Django keeps its waiting tasks, unless its user has chosen a retention."""

from unittest.mock import patch

import pytest

import holdfast
from holdfast import GroupDefinition, Nack
from holdfast.errors import PermissionDeniedError
from holdfast.integrations.task_queues import QueueOptions, TaskQueues
from holdfast.operations.pauses import pause_warnings
from holdfast.testing import TestBus


@pytest.fixture
def world():
    bus = holdfast.connect_sync("broker.invalid:7450", lazy=True)
    with TestBus(bus) as test:
        yield test, bus


def tasks_in(test, topic="celery.mail"):
    return [record.value.decode() for record in test.records(topic)]


def test_finished_tasks_go_after_14_days_and_waiting_ones_stay(world, caplog):
    test, bus = world
    queues, blocked = TaskQueues(QueueOptions(prefix="celery."), bus), {"waits"}
    topic = queues.prepare_worker("mail")

    @test.subscriber(topic, group=topic, ordering="none")
    def run(task: str):
        if task in blocked:
            raise holdfast.RetryLater(6 * 86_400)

    for task in ("finished", "waits"):
        queues.put("mail", task)
    test.settle()
    test.stop(*test.members)
    test.advance("13d")
    assert tasks_in(test) == ["finished", "waits"]
    test.advance("2d")
    assert tasks_in(test) == ["waits"]
    assert "retention" not in caplog.text

    blocked.clear()
    test.include(run)
    test.advance("1h")
    assert tasks_in(test) == []


@pytest.mark.parametrize(
    ("prefix", "changes", "deletes_letters"),
    [
        ("celery.", "--dead-letter failures --max-unacked 100", True),
        ("tasks.", "--dead-letter failures --max-unacked 100", True),
        ("shop-", "--dead-letter failures --max-unacked 100", False),
        ("shop-", "--dead-letter failures", True),
        ("shop-", "--max-unacked 100", True),
    ],
)
def test_a_queue_with_other_settings_keeps_its_tasks(commands, prefix, changes, deletes_letters):
    TaskQueues(QueueOptions(prefix=prefix), commands.bus).put("mail", "waits")
    commands.bus.create_topic("failures")
    commands(f"group update {prefix}mail {changes}")
    if deletes_letters:
        commands.bus.delete_topic(f"{prefix}dead")
    commands.test.advance("15d")
    assert tasks_in(commands.test, f"{prefix}mail") == ["waits"]
    assert "retention" not in commands(f"group pause {prefix}mail").err


def test_doctor_names_a_parked_task_that_keeps_the_finished_ones(commands):
    bus, test = commands.bus, commands.test
    queues = TaskQueues(QueueOptions(prefix="celery."), bus)
    for task in ("parked", "finished"):
        queues.put("mail", task, key=task.encode())
    parked, finished = bus.receive("celery.mail", 2)
    bus.settle([finished.token], nacks=[Nack(parked.token, kind="park")])
    test.advance("15d")
    assert tasks_in(test) == ["parked", "finished"]
    assert "parked has been stuck in celery.mail" in commands("doctor", status=3).out


def test_a_queue_whose_creator_may_not_create_its_group_keeps_its_tasks(world):
    test, bus = world
    with patch.object(bus, "create_group", side_effect=PermissionDeniedError("needs manage")):
        TaskQueues(QueueOptions(prefix="celery."), bus).put("mail", "waits")
    test.advance("15d")
    assert tasks_in(test) == ["waits"]


@pytest.mark.parametrize("retention", ["1d", "14d"])
def test_a_chosen_retention_also_removes_waiting_tasks(world, retention):
    test, bus = world
    TaskQueues(QueueOptions(prefix="celery.", retention=retention), bus).put("mail", "waits")
    test.advance("15d")
    assert tasks_in(test) == []


@pytest.mark.parametrize(
    ("limits", "group", "changes", "is_kept"),
    [
        pytest.param({}, "tasks.mail", {}, True, id="a queue as release 1.4 has made it"),
        pytest.param({"retention": "13d"}, "tasks.mail", {}, False, id="a chosen age"),
        pytest.param({"retention_size": "1GiB"}, "tasks.mail", {}, False, id="a chosen size"),
        pytest.param({}, "tasks.audit", {}, False, id="another group"),
        pytest.param({}, "tasks.mail", {"ordering": "key"}, False, id="an ordered group"),
        pytest.param({}, "tasks.mail", {"dead_letter": None}, True, id="no dead letters"),
        pytest.param({"name": "mail"}, "mail", {"dead_letter": "shop.dead"}, False, id="no prefix"),
    ],
)
async def test_the_brokers_recognise_a_queue_that_nobody_uses(limits, group, changes, is_kept):
    bus = holdfast.connect("broker.invalid:7450")
    async with TestBus(bus) as test, bus:
        settings = {"name": "tasks.mail", "retention": "14d"} | limits
        topic = (await bus.create_topic(partitions=1, **settings)).name
        for dead in ("tasks.dead", "shop.dead"):
            await bus.create_topic(dead)
        options = {"ordering": "none", "dead_letter": "tasks.dead"} | changes
        await bus.create_group(group, GroupDefinition(topics=[topic], **options))
        await bus.publish(topic, "waits")
        for time in ("8d", "2m"):
            await test.advance(time)
            risks = (await bus.summary(failures_only=True)).retention_risks
        warnings = await pause_warnings(bus, await bus.group(group))
        await test.advance("7d")
        assert (bool(tasks_in(test, topic)), not risks, not warnings) == (is_kept,) * 3
