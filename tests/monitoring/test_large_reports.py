"""The diagnosis and the list of stuck records cover a whole group, and spare the event loop its rows."""

import random
import threading
from collections import Counter

import pytest

import holdfast
from holdfast import GroupDefinition, Nack, Retry
from holdfast.cluster.delivery.group.reports import survey
from holdfast.rpc.services.groups import surveys
from holdfast.testing import TestBus

RECORDS = 240
#: Each kind of outcome, and the status that it has within half a minute.
OUTCOMES = {
    "stuck": {"error": "bad", "kind": "park"},
    "retrying": {"error": "ConnectionError"},
    "waiting": {"delay": 3_600},
}


@pytest.fixture
async def world(monkeypatch):
    monkeypatch.setattr(surveys, "LOOP_ROWS", 100)
    monkeypatch.setattr(surveys, "THREAD_ROWS", 40)
    bus = holdfast.connect("broker.invalid:7450")
    async with TestBus(bus) as test, bus:
        await bus.create_topic("t", partitions=8)
        definition = GroupDefinition(topics="t", ordering="none", retry=Retry(initial=600, maximum=600))
        await bus.create_group("g", definition)
        yield test, bus


async def fail(test, bus, weights, seed=1):
    """Let all records fail, in a random order and at ten times. Return each one's status and place."""
    rng, expected = random.Random(seed), []
    await bus.publish_many("t", range(RECORDS), [str(key) for key in range(RECORDS)])
    received = []
    while len(received) < RECORDS:
        received += await bus.receive("g", RECORDS, wait=0)
    rng.shuffle(received)
    for time in range(10):
        chosen = [(it, rng.choices([*OUTCOMES], weights)[0]) for it in received[time::10]]
        await bus.settle(nacks=[Nack(it.token, **OUTCOMES[status]) for it, status in chosen])
        await test.advance(1)
        expected += [(status, (it.record.partition, it.record.offset)) for it, status in chosen]
    return expected


@pytest.mark.parametrize("weights", [(1, 1, 1), (1, 2, 40), (0, 1, 9), (0, 0, 1)], ids=str)
async def test_the_most_urgent_records_of_all_partitions_are_listed(world, weights):
    test, bus = world
    expected = await fail(test, bus, weights)
    since = {(it.partition, it.offset): it.first_failed_at for it in await bus.retries("g")}
    expected.sort(key=lambda it: ([*OUTCOMES].index(it[0]), since[it[1]], it[1]))
    for limit in (1, 7, 100):
        listed = await bus.stuck_records("g", limit=limit)
        assert [(it.status, (it.partition, it.offset)) for it in listed] == expected[:limit]
    found = await bus.diagnose_group("g")
    assert (found.lag, found.stuck) == (RECORDS, Counter(status for status, _ in expected)["stuck"])


async def test_only_a_small_group_is_surveyed_on_the_event_loop(world, monkeypatch):
    test, bus = world
    threads, assess = [], survey.assess

    def noting(*arguments):
        threads.append(threading.current_thread())
        return assess(*arguments)

    monkeypatch.setattr(survey, "assess", noting)
    await bus.diagnose_group("g")
    assert threads == [threading.current_thread()] * 8
    await fail(test, bus, (1, 1, 1))
    threads.clear()
    await bus.diagnose_group("g")
    await bus.stuck_records("g")
    assert (len(threads), threads.count(threading.current_thread())) == (16, 0)
