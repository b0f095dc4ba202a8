"""An operator learns which worker hangs beyond ``max_lease``, and what that costs a batch."""

import asyncio

import pytest

from holdfast import GroupDefinition, Retry
from tests.groups.recall_kit import play

LIMITS = {"retry": Retry(attempts=2), "dead_letter": "dead"}


@pytest.mark.parametrize("ordering", ["partition", "key"])
@pytest.mark.parametrize("way", ["handler", "join"])
def test_the_diagnosis_and_the_log_name_a_hang_until_it_ends(way, ordering, caplog):
    async def story(it):
        await it.start(way, ordering, LIMITS)
        await it.change(max_lease=2)
        (member,) = (await it.bus.group("g")).members
        await asyncio.sleep(10)
        for _ in range(5):
            await asyncio.sleep(0.7)
            words = (await it.bus.diagnose_group("g")).in_words()
            assert words.startswith(f"Worker {member.name or member.id} has exceeded max_lease")
            assert "Restart" in words
        assert caplog.text.count("has held t[0]@0 for more than the group's max_lease") == (way == "join")
        it.gate.set()
        await asyncio.sleep(3)
        assert (await it.bus.diagnose_group("g")).stalled_members == ()

    play(story)


@pytest.fixture
def shop(advice):
    advice.topics("t", "dead", partitions=1)
    advice.bus.create_group("g", GroupDefinition(topics="t", max_lease=10, **LIMITS))
    advice.publish("t")
    return advice


def test_doctor_advises_a_restart_of_the_hanging_worker(shop):
    clock = shop.test.clock

    @shop.test.subscriber("t", group="g")
    async def hang(_: dict):
        await clock.sleep(9_999)

    shop.test.advance(120)
    (member,) = shop.bus.group("g").members
    said = " ".join(shop.run("doctor", status=3).out.split())
    assert f"worker {member.name or member.id} has exceeded max_lease" in said
    assert "Restart" in said


@pytest.mark.parametrize(
    ("ordering", "slots", "records"), [("partition", 1, 5), ("key", 2, 5), ("none", 1, 1), ("none", 2, 5)]
)
def test_a_worker_that_pauses_for_hanging_calls_is_named_and_does_not_rest(advice, ordering, slots, records):
    test, clock = advice.test, advice.test.clock
    advice.topics("t", partitions=1)
    endless = Retry(attempts=0, initial=1, maximum=1)
    advice.bus.create_group("g", GroupDefinition(topics="t", ordering=ordering, max_lease=3, retry=endless))
    advice.publish("t", records)

    @test.subscriber("t", group="g", ordering=ordering, concurrency=slots)
    async def hang(_: dict):
        await clock.sleep(9_999)

    for change in (lambda: None, lambda: advice.run("group retry g --all"), test.restart_broker):
        change()
        test.advance(10)
        (member,) = advice.bus.group("g").members
        found = advice.bus.diagnose_group("g")
        assert (found.bottleneck, found.place, found.paused_members) == ("record", ("t", 0, 0), 0)
        assert found.in_words().startswith(f"Worker {member.name} has exceeded max_lease")
        assert found.in_words().endswith("including t[0]@0. Restart a worker whose call hangs.")
        assert "Restart a worker" in advice.run("doctor", status=3).out


@pytest.mark.parametrize(("timeout", "dead"), [(None, 4), (2, 1)])
def test_only_a_timeout_spares_the_healthy_records_of_a_hanging_batch(shop, timeout, dead):
    clock = shop.test.clock

    @shop.test.subscriber("t", group="g", batch=4, timeout=timeout)
    async def hang(jobs: list[dict]):
        if jobs[0]["n"] == 0:
            await clock.sleep(9_999)

    shop.test.advance(200)
    assert len(shop.test.dead_letters("dead")) == dead
