"""The archive's calls say what is archived, what waits and what fails."""

import pytest

import holdfast
from holdfast.errors import FailedPreconditionError, InvalidArgumentError, StorageError, UnknownTopicError
from holdfast.operations.checkup import check_up
from holdfast.rpc.features.archive.engine import Archive
from holdfast.rpc.telemetry import gauges
from holdfast.rpc.telemetry.source import GaugeSource
from holdfast.testing import TestBus


@pytest.fixture
async def bucket(test, client):
    """Give 20 records that are not old enough yet; each will be a chunk."""
    archive = test._node.services.node[Archive]
    archive.sizes = archive.sizes._replace(chunk_batches=1)
    await client.set_archive("/archive")
    await client.create_topic("t", partitions=2, archive_after_ms="10m")
    for number in range(20):
        await client.publish("t", b"%d" % number, key=str(number))
    return test._broker.bucket


async def titles(client):
    return [finding.title for finding in (await check_up(client, limit=5)).findings]


async def test_the_status_follows_records_into_the_archive_without_a_request(test, client, bucket):
    for minutes, expected in ((5, (0, 0, 0)), (10, (0, 20, 300)), (10, (20, 0, 0))):
        await test.advance(60 * minutes)
        requests = bucket.requests.total()
        (topic,) = (await client.archive_status()).topics
        assert (topic.records, topic.waiting_records, round(topic.waiting_seconds)) == expected
        assert await titles(client) == []
        assert bucket.requests.total() == requests
    assert topic.stored_bytes == sum(
        len(data) for name, data in bucket.objects.items() if name.endswith(".chunks")
    )


async def test_the_metrics_move_bytes_from_the_topic_to_the_archive(test, client, bucket):
    node = test._node.services.node

    def scrape():
        source = GaugeSource(
            node.store, node.engine.status, node.admission, gauges.GroupsMoment, stamp_us=test.clock.wall_us
        )
        pairs = [
            line.split('{topic="t"} ') for line in gauges.text(source()).splitlines() if '{topic="t"}' in line
        ]
        return {name.removeprefix("holdfast_"): round(float(value)) for name, value in pairs}

    await test.advance("15m")
    before = scrape()
    assert before["topic_bytes"] == before["archive_waiting_bytes"] > 0
    assert (before["archive_lag_seconds"], before["archive_stored_bytes"]) == (300, 0)
    await test.advance("15m")
    assert [name for name, value in scrape().items() if value] == ["archive_stored_bytes"]


async def test_nothing_is_reported_as_archived_without_an_upload(test, client, bucket):
    """Pulsar #22839."""
    await test.advance("19m")
    bucket.down = True
    test.clock.move(test.clock.time() + 3 * 3600)
    await test.settle()
    status = await client.archive_status()
    assert "the store is down" in status.problem
    assert (status.topics[0].records, status.topics[0].waiting_records) == (0, 20)
    unread, fails, behind = await titles(client)
    assert (unread, fails) == ("Broker test cannot read the archive", "Archiving fails")
    assert behind.startswith("The archive of t is 3")
    bucket.down = False
    await test.advance("1m")
    assert await titles(client) == []


async def test_verify_names_the_offsets_of_a_damaged_and_of_a_missing_object(test, client, bucket):
    await test.advance("30m")
    progress = []
    report = await client.verify_archive(on_progress=lambda *step: progress.append(step))
    assert (report.ok, report.records, len(progress)) == (True, 20, 3)
    assert progress[-1] == (report.stored_bytes, report.stored_bytes)
    (name,) = (name for name in bucket.objects if name.endswith(".chunks"))
    bucket.objects[name] = bucket.objects[name][:-1]
    (found,) = (await client.verify_archive("t")).damage
    end = (await client.topic("t")).partition_info[1].end_offset
    assert found == holdfast.ArchiveDamage("t", 1, end - 1, end, name, found.problem)
    del bucket.objects[name]
    report = await client.verify_archive()
    assert (report.ok, report.damaged_offsets) == (False, 20)
    with pytest.raises(UnknownTopicError):
        await client.verify_archive("typo")


async def test_verify_takes_neither_an_outage_nor_retention_for_damage(test, client, bucket, monkeypatch):
    await test.advance("30m")
    bucket.down = True
    with pytest.raises(holdfast.HoldfastError, match="the store is down"):
        await client.verify_archive(timeout=0.2)
    bucket.down = False

    async def expire(method, name):
        monkeypatch.undo()
        await client.change_topic("t", retention_ms=1)
        await test.advance("1m")
        del bucket.objects[name]

    monkeypatch.setattr(bucket, "before", expire)
    assert await client.verify_archive() == holdfast.ArchiveReport()


async def test_damage_that_a_reader_meets_needs_a_person(test, client, bucket):
    await test.advance("30m")
    (name,) = (name for name in bucket.objects if name.endswith(".chunks"))
    bucket.objects[name] = b"rot"
    node = test._node.services.node
    node.store.chunks = node.chunks.rows  # Read through the cache, as a real broker does.
    with pytest.raises(StorageError):
        await anext(client.replay("t"))
    assert "offsets 0 to 0" in (await client.archive_status()).read_problem
    assert await titles(client) == ["Readers cannot get archived records"]


@pytest.mark.parametrize("remedy", ["put back", "expire"])
async def test_damage_that_verify_finds_needs_a_person_until_it_is_gone(test, client, bucket, remedy):
    await test.advance("30m")
    (name,) = (name for name in bucket.objects if name.endswith(".chunks"))
    intact, bucket.objects[name] = bucket.objects[name], b"rot"
    await client.verify_archive()
    await test.advance("10m")
    assert await titles(client) == ["Readers cannot get archived records"]
    problem = (await client.archive_status()).read_problem
    assert problem.startswith("topic 't' partition 0 offsets 0 to 0")
    assert name in problem
    if remedy == "put back":
        bucket.objects[name] = intact
        await client.verify_archive()
    else:
        await client.change_topic("t", retention_ms=1)
        await test.advance("1m")
    assert await titles(client) == []


async def test_setting_an_empty_mount_point_again_names_the_cause(test, client, bucket):
    await test.advance("30m")
    bucket.objects.clear()
    with pytest.raises(FailedPreconditionError, match="check that it is mounted"):
        await client.set_archive("/archive")


async def test_only_naming_the_setting_changes_it(test, client, bucket):
    await test.advance("30m")
    assert (await client.update_topic("t", retention_ms="9d")).archive_after_ms == 600_000
    assert (await client.change_topic("t", priority="bulk")).archive_after_ms == 600_000
    await client.change_topic("t", archive_after_ms=0)
    (topic,) = (await client.archive_status()).topics
    assert (topic.archive_after_ms, topic.records) == (0, 20)


async def test_a_dead_letter_topic_says_why_it_stays_local(client, bucket):
    await client.create_topic("in")
    await client.publish("in", b"1")
    definition = holdfast.GroupDefinition(topics=["in"], dead_letter="t", retry=holdfast.Retry(attempts=1))
    (record,) = await client.receive("g", definition=definition, wait=10)
    await client.settle(nacks=[holdfast.Nack(record.token)])
    assert "Topic t is not archived" in await titles(client)


async def test_a_bad_location_sets_nothing(test, client):
    for location in ("", "relative/folder", "s3:/bucket", "s3://key:secret@bucket", "/a\nb", 7.5, None):
        with pytest.raises(InvalidArgumentError) as refusal:
            await client.set_archive(location)
        assert "secret" not in str(refusal.value)
    for call in (client.verify_archive(), client.create_topic("t", archive_after_ms="1d")):
        with pytest.raises(FailedPreconditionError, match="holdfast archive set"):
            await call


async def test_a_bus_without_a_client_shows_and_delivers_archived_records(tmp_path):
    async with TestBus() as bus:
        await bus.set_archive(tmp_path / "archive")
        bus.create_topic("t", archive_after_ms="1d")
        await bus.publish("t", b"old")
        await bus.advance("2d")
        assert (await bus.archive_status()).topics[0].records == 1
        assert [record.value for record in bus.records("t")] == [b"old"]
        handled = []

        @bus.subscriber("t", group="g")
        async def handle(record: holdfast.Record):
            handled.append(record.value)

        await bus.settle()
        assert handled == [b"old"]
    assert not list(tmp_path.iterdir())
