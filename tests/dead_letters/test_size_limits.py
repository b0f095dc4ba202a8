"""The size limit of a dead-letter topic stops neither a dead letter nor a deploy."""

import pytest

from holdfast import GroupDefinition, Nack, Retry
from tests.support.sim_stage import play


async def test_a_letter_above_its_topics_limit_is_stored_read_and_redriven(client, test):
    large = bytes(50_000)
    await client.create_topic("t", partitions=1, max_record_bytes=60_000)
    await client.create_topic("dead", partitions=1, max_record_bytes=100)
    await client.put_group("g", GroupDefinition(topics=["t"], dead_letter="dead"))
    await client.publish("t", large)
    (got,) = await client.receive("g", wait=0)
    await client.settle([], nacks=[Nack(got.token, "a bug", "reject")])

    (letter,) = await client.receive("triage", wait=0, definition=GroupDefinition(topics=["dead"]))
    assert letter.record.value == large
    assert (await client.redrive_dead_letters("dead")).redriven == 1
    assert [each.record.value for each in await client.receive("g", wait=0)] == [large]


@pytest.mark.parametrize("limit", [4 << 20, 16 << 20])
def test_a_deploy_starts_after_a_limit_was_raised(limit):
    async def story(bus, worker):
        async with worker("a", dead_letter="dead", retry=Retry(attempts=1)):
            pass
        await bus.change_topic("a", max_record_bytes=limit)
        async with worker("a", dead_letter="dead", retry=Retry(attempts=2)):
            assert (await bus.group("g")).definition.retry.attempts == 2

    play(story)


def test_a_worker_makes_a_dead_letter_topic_that_its_cluster_accepts():
    limit = 16 << 20

    async def story(bus, worker):
        await bus.change_topic("a", max_record_bytes=limit)
        await bus.publish("a", "good")
        async with worker("a", dead_letter="dead") as seen:
            assert seen == ["good"]
        assert (await bus.topic("dead")).max_record_bytes == limit

    play(story)
