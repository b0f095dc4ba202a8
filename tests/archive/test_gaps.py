"""An operator gives up lost archived records, and every kind of reader notices the gap."""

from dataclasses import replace

import pytest

import holdfast
from holdfast.cluster.archive.ownership import MARKER
from holdfast.errors import FailedPreconditionError, StorageError
from holdfast.operations.checkup import check_up
from holdfast.rpc.features.archive.engine import Archive

KEPT = [0, 1, 2, 3, 8, 9, 10, 11]


class Archived:
    """Holds three objects of two chunks of two records. ``name`` is the object with offsets 4 to 7."""

    def __init__(self, bucket, cuts, times):
        self.bucket, self.objects, self.cuts, self.times = bucket, bucket.objects, cuts, times
        _, self.name, _ = sorted(name for name in bucket.objects if name.endswith(".chunks"))


@pytest.fixture
async def store(test, client):
    node = test._node.services.node
    node[Archive].sizes = node[Archive].sizes._replace(chunk_batches=2)
    await client.set_archive("/archive")
    await client.create_topic("t", partitions=1, archive_after_ms="1m")
    cuts = []
    for number in range(12):
        cuts.append(await client.cut())
        await client.publish("t", b"%d" % number, key=str(number))
        await test.advance(200 if number % 4 == 3 else 1)
    times = [record.timestamp async for record in client.replay("t")]
    return Archived(test._broker.bucket, cuts, times)


def read_through_the_cache(test):
    node = test._node.services.node
    node.store.chunks = node.chunks.rows


async def forget(client):
    gaps = await client.forget_archived(await client.verify_archive("t"))
    return [(gap.start_offset, gap.end_offset) for gap in gaps]


@pytest.fixture
async def gap(client, store):
    del store.objects[store.name]
    assert await forget(client) == [(4, 6), (6, 8)]
    return store


async def offsets(client, topic="t", **options):
    return [record.offset async for record in client.replay(topic, **options)]


@pytest.mark.parametrize("topic", ["t", ["t"]])
async def test_a_replay_delivers_up_to_a_gap_and_fails_with_its_offsets(client, gap, topic):
    replay = client.replay(topic)
    assert [(await anext(replay)).offset for _ in range(4)] == KEPT[:4]
    with pytest.raises(StorageError, match="partition 0 offsets 4 to 7 were lost"):
        await anext(replay)


@pytest.mark.parametrize("basis", ["cut", "append", "record"])
async def test_only_a_window_that_touches_a_gap_fails(client, gap, basis):
    places, options = (gap.cuts, {}) if basis == "cut" else (gap.times, {"time_basis": basis})
    assert await offsets(client, end=places[4], **options) == KEPT[:4]
    assert await offsets(client, start=places[8], **options) == KEPT[4:]
    for window in ({"end": places[5]}, {"start": places[7]}):
        with pytest.raises(StorageError, match="were lost"):
            await offsets(client, **window, **options)


@pytest.mark.parametrize("ordering", ["none", "key", "partition"])
async def test_a_group_counts_the_gap_once(test, client, gap, ordering, caplog):
    handled = []

    @test.subscriber("t", group="g", ordering=ordering)
    async def handle(record: holdfast.Record):
        handled.append(record.offset)

    await test.advance(10)
    assert sorted(handled) == KEPT
    assert "missed 4 records" in caplog.text
    await client.change_topic("t", retention_ms=1)
    await test.advance("2m")
    assert (await client.group("g")).missed == 4
    assert (await client.archive_status()).topics[0].gaps == ()


@pytest.mark.parametrize("end", ["retention", "deletion"])
async def test_a_group_that_never_reaches_the_gap_counts_it_too(test, client, gap, end):
    await client.create_group("g", holdfast.GroupDefinition(topics=["t"]))
    await (client.delete_topic("t") if end == "deletion" else client.change_topic("t", retention_ms=1))
    await test.advance("2m")
    assert (await client.group("g")).missed == 12


async def test_a_named_replay_counts_the_gap(test, client, gap):
    handled = []

    @test.subscriber("t", group="g", on_replay="run")
    async def handle(record: holdfast.Record):
        handled.append(record.offset)

    await test.advance(10)
    await client.start_replay("again", "g", start="earliest")
    await test.advance(10)
    replay = await client.replay_info("again")
    assert (replay.done, replay.missed, (await client.group("g")).missed) == (8, 4, 4)
    assert sorted(handled) == sorted(2 * KEPT)


async def test_a_waiting_route_goes_on_and_counts_the_gap(test, client, store):
    read_through_the_cache(test)
    del store.objects[store.name]
    await client.create_topic("copies")
    await client.set_route("r", "t", to="copies", start="earliest")
    await test.advance(3)
    await forget(client)
    await test.advance(10)
    route = await client.route("r")
    assert (route.routed, route.missed, route.lag) == (8, 4, 0)


@pytest.mark.parametrize(
    ("change", "lost"), [(lambda data: data[:-1], [(6, 8)]), (lambda data: data + b"x", [])]
)
async def test_the_intact_records_of_a_damaged_object_are_kept(test, client, store, change, lost):
    store.objects[store.name] = change(store.objects[store.name])
    await client.unknown_archive_objects()
    assert await forget(client) == lost
    del store.objects[store.name]
    assert await offsets(client, start=4, end=6) == [4, 5]
    assert (await client.verify_archive()).ok
    assert (await check_up(client, limit=5)).findings == []


async def test_only_reported_records_that_are_still_lost_are_given_up(client, store):
    intact = store.objects.pop(store.name)
    report = await client.verify_archive()
    store.objects[store.name] = intact
    assert await client.forget_archived(report) == []
    store.objects[store.name] = intact[:-1]
    report = await client.verify_archive()
    del store.objects[store.name]
    gaps = await client.forget_archived(report)
    assert (
        gaps == await client.forget_archived(report) == list((await client.archive_status()).topics[0].gaps)
    )
    assert [gap.start_offset for gap in gaps] == [6]


@pytest.mark.parametrize("fault", ["down", "unmounted", "unmounted at the read", "mounted after the read"])
async def test_an_unreachable_object_is_never_given_up(client, store, fault, monkeypatch):
    mounted, bucket = dict(store.objects), store.bucket
    del store.objects[store.name]
    report, names = await client.verify_archive(), []

    async def before(method, name):
        was_read = store.name in names
        names.append(name)
        is_mounted = {"unmounted at the read": store.name not in names, "mounted after the read": was_read}
        bucket.objects = mounted if is_mounted.get(fault) else {}

    if fault == "down":
        bucket.down = True
    else:
        monkeypatch.setattr(bucket, "before", before)
    with pytest.raises(holdfast.HoldfastError, match=r"is down|is mounted"):
        await client.forget_archived(report, timeout=0.2)
    assert (await client.archive_status()).topics[0].records == 12


async def test_a_shown_chunk_that_has_come_back_in_a_damaged_object_is_kept(client, store):
    intact = store.objects.pop(store.name)
    report = await client.verify_archive()
    store.objects[store.name] = intact[:-1]
    assert [gap.start_offset for gap in await client.forget_archived(report)] == [6]


async def test_a_read_that_an_unmount_has_cut_short_proves_no_loss(client, store, monkeypatch):
    store.objects[store.name] = store.objects[store.name][:1]
    report = await client.verify_archive()

    async def before(method, name):
        if name == store.name:
            store.objects.pop(MARKER)

    monkeypatch.setattr(store.bucket, "before", before)
    with pytest.raises(FailedPreconditionError, match="is mounted"):
        await client.forget_archived(report)


async def test_a_request_for_another_topic_or_for_part_of_a_chunk_gives_up_nothing(client, store):
    await client.create_topic("other")
    del store.objects[store.name]
    report = await client.verify_archive()
    (lost,) = report.objects
    for changed in ({"topic": "other"}, {"damage": (replace(lost.damage[0], end_offset=5),)}):
        assert await client.forget_archived(replace(report, objects=(replace(lost, **changed),))) == []
    assert (await client.archive_status()).topics[0].records == 12


async def test_a_lost_location_is_given_up_only_after_a_declaration(client, store):
    store.objects.clear()
    report = await client.verify_archive()
    assert (report.marker_missing, len(report.objects), report.damaged_offsets) == (True, 3, 12)
    assert (await client.archive_status()).damaged_objects == 0
    with pytest.raises(FailedPreconditionError, match="--lost"):
        await client.forget_archived(report)
    assert (await client.set_archive("/archive", lost=True)).damaged_objects == 3
    assert MARKER in store.objects
    assert len(await forget(client)) == 6


async def test_damage_that_no_listing_shows_survives_a_restart(test, client, store):
    read_through_the_cache(test)
    store.objects[store.name] = store.objects[store.name][::-1]
    with pytest.raises(StorageError):
        await offsets(client)
    await test.advance(1)
    test.restart_broker()
    await test.advance("2m")
    (finding,) = (await check_up(client, limit=5)).findings
    assert "has lost 1 object; put objects back" in finding.advice


async def test_a_failing_deletion_is_not_called_a_failure_of_archiving(test, client, store, monkeypatch):
    async def refuse(name):
        raise holdfast.errors.UnavailableError("no right to delete")

    monkeypatch.setattr(store.bucket, "delete", refuse)
    await client.delete_topic("t")
    await test.advance("2m")
    test.clock.move(test.clock.time() + 2 * 86_400)
    await test.advance("2m")
    (finding,) = (await check_up(client, limit=5)).findings
    assert finding.title == "Expired archive objects are not deleted yet"
