"""Used space follows the records that are kept, over the real state machine."""

import random

import pytest

from holdfast.cluster.compaction import measuring, reclaiming
from holdfast.cluster.compaction.measuring import Measuring, next_unmeasured
from holdfast.cluster.compaction.reclaiming import Reclaiming
from holdfast.cluster.erasure.vacuum import vacuum
from holdfast.storage import journal, partitions, references, snapshot, waste
from holdfast.storage.damage import DamagedRowError
from holdfast.storage.memory_store import MemoryStore
from holdfast.storage.port import Table
from tests.support.digests import recompute_digest
from tests.support.erase_kit import erase, finish
from tests.support.replica_kit import Replica, delete, trim
from tests.support.rewrite_kit import framed, put, records, removal
from tests.support.work import LineCount

from .kit import SECOND, drive, let_log_go, stored_bytes

LARGE = "=" + "x" * 9_000


def reclaim(replica, meanwhile=lambda: None, **options):
    """Do what the leader's job does, and return the number of entries that were written."""
    before = len(replica.entries)
    let_log_go(replica)
    drive(replica, Measuring(), meanwhile)
    drive(replica, Reclaiming(replica.time_us, **options), meanwhile)
    let_log_go(replica)
    return len(replica.entries) - before


def rows(replica):
    return [partitions.decode_row(*row) for row in replica.w.scan(Table.INDEX)]


def pinned(entries=1, level=5, **limits):
    """Leave small records, a second apart, in entries whose large records were deleted."""
    replica = Replica(level=level)
    large, kept = replica.topic("large"), replica.topic("kept", **limits)
    for _ in range(entries):
        replica.time_us += SECOND
        replica.run(put(large, LARGE), put(kept, "ada=1", "bob=2"))
    replica.do(delete("large"))
    return replica, kept


@pytest.mark.parametrize("seed", range(20))
def test_used_space_follows_the_kept_records_however_topics_are_mixed(seed, monkeypatch):
    draw = random.Random(seed)
    for module in measuring, reclaiming:
        monkeypatch.setattr(module, "STEP_WORK", draw.choice((200, 8_000)))
    replica = Replica(level=draw.choice((1, 4, 5)))
    sizes = {replica.topic(f"t{n}", 2): draw.choice((1, 200, 9_000)) for n in range(1, 5)}
    # For each partition and offset: the record, and the log index by which cuts and merged replays order it.
    model = {(topic, partition): {} for topic in sizes for partition in (0, 1)}

    def publish():
        batches = [
            (topic, draw.randrange(2), [f"={draw.randbytes(sizes[topic]).hex()}"] * draw.randint(1, 3))
            for topic in draw.choices(list(sizes), k=draw.randint(1, 5))
        ]
        # Appends to a deleted topic are refused, so their bytes are unused from the start.
        results = replica.run(*(put(topic, *new, partition=at) for topic, at, new in batches)).results
        index = journal.read_meta(replica.w).applied_index
        for (topic, at, new), result in zip(batches, results, strict=True):
            for ack in result.append.acks:
                model[topic, at].update(enumerate([(each, index) for each in new], ack.base_offset))

    def drop():
        pick, place = draw.random(), draw.choice(list(model))
        topic, offset = place[0], draw.choice(list(model[place]) or [0])
        if pick < 0.03 and len(model) > 4:
            replica.do(delete(f"t{topic}"))
            del model[topic, 0], model[topic, 1]
        elif pick < 0.2 and topic != 1:
            replica.do(trim(*place, offset))
            start = partitions.read_state(replica.w, *place).start_offset
            model[place] = {at: each for at, each in model[place].items() if at >= start}
        elif pick < 0.4 and (draft := removal(replica.w, topic, offset)):
            (result,) = replica.run(framed(draft)).results
            if not result.HasField("error"):  # Level 1 has no rewrites.
                del model[topic, 0][offset]

    for lap in range(3):
        for _ in range(20):
            publish()
            drop()
        if lap == 0:
            replica.store.commit()
            if seed % 2:
                vacuum(replica.store)
            replica.follow(5)
        reclaim(replica, drop)
        reclaim(replica)
        assert reclaim(replica) == 0, "batches keep moving"
        kept = [row for row in rows(replica) if not row.is_hole]
        assert stored_bytes(replica) <= sum(4 / 3 * row.length + 500 for row in kept)
        for index, found in references.scan(replica.w):
            assert not found.size or found.weight == sum(row.weight for row in kept if row.log_index == index)

    copy = MemoryStore()
    importer = snapshot.Importer(copy)
    for piece in snapshot.export(replica.w):
        importer.feed(piece)
    importer.install()
    assert Replica(store=copy).dump() == replica.dump()
    r = copy.writer()
    for place, expected in model.items():
        found = records(r, *place).items()
        assert {at: (each, partitions.index_at(r, *place, at).appended_at) for at, each in found} == expected
        assert recompute_digest(r, *place).digest == partitions.read_state(r, *place).digest


def test_entries_of_level_4_keep_their_rows_until_the_upgrade_and_are_measured_once():
    replica, _ = pinned(3, level=4)
    assert list(waste.scan(replica.w)) == []
    assert {value for _, value in replica.w.scan(Table.REFS)} == {b"\0\0\0\1"}
    replica.follow(5)
    assert reclaim(replica) == 2
    assert (stored_bytes(replica) < 1_000, next_unmeasured(replica.w)) == (True, None)


def test_a_measurement_that_a_trim_has_outdated_is_repeated():
    replica = Replica(level=4)
    large, kept = replica.topic("large"), replica.topic("kept")
    replica.run(put(large, LARGE), put(kept, "=1"))
    replica.follow(5)
    outdated = Measuring().step(replica.w)
    replica.do(trim(large, 0, 1))
    replica.do(outdated)
    reclaim(replica)
    assert stored_bytes(replica) < 1_000


@pytest.mark.parametrize(
    ("retention_s", "age_s", "urgent", "moves"),
    [
        (60, 30, False, 1),
        (60, 50, False, 0),
        (60, 999, True, 0),
        (86_400, 85_000, False, 1),
        (86_400, 86_200, False, 0),
        (86_400, 86_200, True, 1),
    ],
)
def test_a_batch_that_will_soon_expire_is_not_moved(retention_s, age_s, urgent, moves):
    replica, _ = pinned(retention_ms=1_000 * retention_s)
    replica.time_us += age_s * SECOND
    assert reclaim(replica, urgent=urgent) == moves


def test_the_oldest_batches_under_a_limit_of_size_wait_only_while_publishing_goes_on():
    replica, _ = pinned(20, retention_bytes=20 * rows(pinned()[0])[0].length)
    reclaim(replica)
    assert [bool(row.changed_at) for row in rows(replica)] == [False] * 5 + [True] * 15
    replica.time_us += 60 * SECOND
    reclaim(replica)
    assert all(row.changed_at for row in rows(replica))


def test_the_longest_step_does_not_grow_with_the_number_of_entries(monkeypatch):
    """A step runs on the broker's event loop, so all calls wait for it."""
    monkeypatch.setattr(reclaiming, "STEP_WORK", 200)

    def longest_step(entries):
        replica, _ = pinned(entries, retention_ms=60_000)
        replica.time_us += 60 * SECOND  # No batch moves, so no full draft ends a step.
        let_log_go(replica)
        work, steps = Reclaiming(replica.time_us), []
        while not work.done:
            with LineCount() as count:
                assert work.step(replica.w) is None
            steps.append(count.lines)
        return max(steps)

    assert longest_step(40) < 2 * longest_step(4)


def test_a_batch_with_many_removed_records_does_not_move_for_ever():
    replica = Replica()
    topic = replica.topic()
    replica.do(put(topic, *["a=1"] * 5_000))
    replica.do(framed(removal(replica.w, topic, *range(4_999))))
    assert reclaim(replica, urgent=True) == 0


def test_moves_wait_for_a_running_erasure_and_bring_no_erased_record_back():
    replica, kept = pinned()
    let_log_go(replica)
    planned_before = Reclaiming(replica.time_us).step(replica.w)
    replica.do(erase("kept"))
    assert reclaim(replica) == 0
    finish(replica)
    assert replica.refused(planned_before)[0] == "FAILED_PRECONDITION"
    assert records(replica.w, kept) == {1: "bob=2"}


def test_a_damaged_entry_holds_up_no_other():
    replica, _ = pinned(3)
    let_log_go(replica)
    replica.store.commit()
    assert replica.store.flip_bit(Table.JOURNAL, journal.row_key(rows(replica)[1].log_index), 500)
    work = Reclaiming(replica.time_us)
    with pytest.raises(DamagedRowError):
        drive(replica, work)
    reclaim(replica, from_index=work.next_index)
    assert [bool(row.changed_at) for row in rows(replica)] == [True, False, True]
