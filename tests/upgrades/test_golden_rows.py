"""What a store holds after a fixed history never changes, byte for byte.

``tests/golden/rows.txt`` is the whole store at the first feature level: table, key, value.
``rows_level_2.txt`` is that of the same history at the second, and so on. A level that a
release has used keeps its rows for ever; another form of a row belongs to the next level.
Run this file as a script to write the rows of the latest level.
"""

from __future__ import annotations

from pathlib import Path

import pytest
import zstandard

from holdfast.cluster.commands import encode_entry, encode_op
from holdfast.cluster.configuration import Configuration, Member
from holdfast.cluster.levels import FIRST, LATEST, mark_store
from holdfast.cluster.state import backlog_limits
from holdfast.cluster.state.machine import StateMachine
from holdfast.common.timed_keys import time_of, timed_key
from holdfast.records import encode_batch
from holdfast.rpc.peer.framing import encode_frame
from holdfast.rpc.services.publish.keyed_publish import digest_of
from holdfast.storage import (
    access,
    acks,
    archive,
    chunks,
    compactions,
    configuration,
    cursors,
    definitions,
    delayed,
    erasures,
    flow_keys,
    flows,
    group_members,
    groups,
    idempotency,
    journal,
    partitions,
    quotas,
    references,
    retries,
    rewrites,
    routes,
    snapshot,
    ticks,
    topics,
)
from holdfast.storage.batch_rows import ChunkRow, IndexRow
from holdfast.storage.memory_store import MemoryStore
from holdfast.storage.port import Table, Writer
from holdfast.v1 import bus_pb2, log_pb2, peer_pb2, quotas_pb2, topics_pb2
from tests.support.old_levels import number_snapshots_as_of

#: The feature level of tables that came later.
SINCE = {
    Table.CLUSTER: 2,
    Table.GRANTS: 3,
    Table.TOKENS: 3,
    Table.TOKEN_AGES: 3,
    Table.QUOTAS: 3,
    Table.DEFINITIONS: 4,
    Table.DELAYED: 4,
    Table.DELAYED_NAMES: 4,
    Table.TICKS: 4,
    Table.ROUTES: 4,
    Table.COMPACTIONS: 4,
    Table.WASTE: 4,
    Table.ERASURES: 4,
    Table.CHUNKS: 5,
    Table.ARCHIVE: 5,
}

GOLDEN = Path(__file__).parent.parent / "golden"
START_US = 1_700_000_000_000_000


def _append(values: list[bytes], *, sequence: int, partition: int = 0) -> bytes:
    batch = encode_batch(values, keys=[b"k"] * len(values), timestamps_us=START_US)
    op = log_pb2.AppendOp(topic_id=1, producer_id=77, producer_epoch=2)
    op.batches.add(
        partition=partition,
        base_sequence=sequence,
        count=len(values),
        length=len(batch),
        min_timestamp_us=START_US,
        max_timestamp_us=START_US,
    )
    return encode_op(log_pb2.Op(append=op), [batch])


def rows_of(level: int) -> Path:
    """The file that holds the rows of a feature level."""
    return GOLDEN / ("rows.txt" if level == FIRST else f"rows_level_{level}.txt")


def history(level: int) -> MemoryStore:
    """A small history that touches every table."""
    limits = topics_pb2.TopicLimits(max_record_bytes=1000, retention_ms=60_000, retention_bytes=1 << 20)
    commit = log_pb2.CommitOffsetsOp(group="g")
    commit.offsets.add(topic_id=1, partition=0, offset=2)
    turns = [
        [encode_op(log_pb2.Op(create_topic=log_pb2.CreateTopicOp(name="t", partitions=2, limits=limits)))],
        [_append([b"one", b"two"], sequence=0), _append([b"three"], sequence=0, partition=1)],
        [_append([b"four"], sequence=2), encode_op(log_pb2.Op(commit_offsets=commit))],
    ]
    store = MemoryStore()
    machine = StateMachine()
    writer = store.writer()
    journal.set_term_and_vote(writer, 3, "n2")
    if level > FIRST:
        _configure(writer, level)
    for index, ops in enumerate(turns, start=2):
        entry = encode_entry(START_US + index, ops)
        journal.append(writer, index, 3, journal.EntryKind.COMMAND, entry)
        for result in machine.apply(writer, index, entry).results:
            assert not result.HasField("error"), result.error
        journal.set_commit(writer, index)
        journal.set_applied(writer, index)
    _groups(writer)
    if level >= 3:
        _access(writer)
        _backlog(writer)
    if level >= SINCE[Table.DEFINITIONS]:
        flows.write(writer, "g", 1, 0, flows.FlowRow(4, restart_index=4, restart_offset=1))
        definitions.write(writer, definitions.Kind.ROUTE, "big", b"definition")
        edit = delayed.Edit(writer)
        edit.add(1, "cart-17", START_US + 9, b"record")
        edit.finish()
        ticks.add(writer, 1, START_US + 60, "nightly")
        routes.write_progress(writer, "big", b"progress")
        routes.write_offsets(writer, "big", 1, [3, 1])
        _compaction(writer)
        erasures.write_progress(writer, erasures.add(writer, b"id", b"definition"), b"progress")
    if level >= 5:
        references.write(writer, 3, references.read(writer, 3)._replace(size=4_000))
        cursors.set_measured_below(writer, 3)
        _archive(writer)
    if level >= 11:
        _timed_key(writer)
    journal.append(writer, 5, 3, journal.EntryKind.NO_OP, b"")
    journal.trim_to(writer, 3, 3, 100)
    store.commit()
    return store


def _configure(writer: Writer, level: int) -> None:
    members = (
        Member("n1", "h1:7400", "h1:7401", b"directory of n1.", zone="a"),
        Member("n2", "h2:7400", "h2:7401", b"directory of n2.", votes=False, replaces="n1"),
    )
    content = Configuration(members, level, "0.2.0", b"history of a log").encode()
    found = configuration.StoredConfiguration(1, content)
    configuration.write_applied(writer, found)
    configuration.write_notes(writer, [found])
    mark_store(writer, level)


def _groups(writer: Writer) -> None:
    definition = bus_pb2.GroupDefinition(topics=["t"], ordering=bus_pb2.ORDERING_KEY)
    row = log_pb2.GroupRow(definition=definition, created_at_us=START_US, topics_seen=[1])
    groups.write(writer, "h", groups.GroupRow(0, 17, row.SerializeToString(deterministic=True)))
    flow = flow_keys.flow_key("h", 1, 0)
    flows.write(writer, "h", 1, 0, flows.FlowRow(17, 2, 1, START_US, "member-1"))
    acks.write(writer, flow, 0, 0b1010)
    errors = ((START_US, "ValueError: no price"), (START_US + 1, "again"))
    retries.write(
        writer, flow, 2, retries.RetryRow(2, 1, retries.State.WAITING, START_US + 9, START_US, 5, errors)
    )
    group_members.write(writer, "h", "member-1", group_members.MemberRow("worker", True, 30_000, START_US))
    idempotency.write(writer, 1, b"d" * 16, idempotency.IdempotencyEntry(START_US + 60, 1, 0))
    idempotency.write_transaction(writer, b"t" * 16, START_US + 60, b"answer")
    cursors.add_idempotency_entries(writer, 1, 1)
    cursors.set_sweep(writer, flow)


def _access(writer: Writer) -> None:
    access.write_grant(writer, access.GrantRow("Zoë", 3, "topic:orders.*"))
    cursors.set_access_changed(writer, 17, gives=True)
    quota = quotas_pb2.Quota(identity="Zoë", topic="orders", bytes_per_second=1_000_000)
    quotas.write(writer, quota.identity, quota.topic, quota.SerializeToString(deterministic=True))
    token = log_pb2.TokenRow(
        id="abcdefghij23",
        secret_hash=b"h" * 32,
        identity="billing",
        created_at_us=START_US,
        expires_at_us=START_US + 1,
        note="for tests",
    )
    access.write_token(writer, token.id, token.SerializeToString(deterministic=True), token.expires_at_us)


def _compaction(writer: Writer) -> None:
    topics.write(writer, topics.TopicRow(8, "prices", 1, 0, 0, 0, START_US, 0, 1, b"", 3_600_000, 86_400_000))
    row = partitions.index_at(writer, 1, 1, 0)
    rewrites.replace_rows(writer, partitions.read_state(writer, 1, 1), [(row, rewrites.as_hole(row))], 4)
    compactions.write(writer, 1, 1, compactions.Progress(1, (compactions.Tombstones(1, START_US),)))


def _archive(writer: Writer) -> None:
    topics.write(writer, topics.TopicRow(9, "clicks", 1, 0, 0, 0, START_US, archive_after_ms=86_400_000))
    archive.write_location(writer, log_pb2.ArchiveLocation(url="s3://bucket/bus", marker="token"))
    archive.write_object(
        writer, archive.ObjectRow(archive.take_number(writer), 9, b"history", START_US, size=90)
    )
    archive.put_chunk(writer, ChunkRow(9, 0, 10, 30, 1, 20, 70, b"c" * 16, *range(2, 13), b"d" * 16))


def _timed_key(writer: Writer) -> None:
    key = timed_key(START_US // 1_000_000, b"u" * 16)
    digest = idempotency.stored_digest(digest_of(1, key), time_of(key))
    idempotency.write(writer, 1, digest, idempotency.IdempotencyEntry(START_US + 60, 0, 1))
    cursors.add_idempotency_entries(writer, 1, 1)


def _backlog(writer: Writer) -> None:
    limit = topics_pb2.BacklogLimit(group="ledger", max_records=100_000, max_lag_ms=300_000)
    row = topics.TopicRow(7, "orders", 1, 0, 0, 0, START_US, backlog=backlog_limits.to_stored([limit]))
    topics.write(writer, row)


def lines(level: int) -> list[str]:
    """Every row, the stream of a snapshot, and a frame between brokers."""
    store = history(level)
    found = []
    with store.read() as reader:
        for table in Table:
            rows = [f"{table.value} {key.hex()} {value.hex()}" for key, value in reader.scan(table)]
            if level < SINCE.get(table, FIRST):
                assert not rows, f"feature level {level} has no rows in {table.value}"
                continue
            assert rows, f"the history leaves table {table.value} empty"
            found += rows
        found.append(f"snapshot - {b''.join(snapshot.export(reader)).hex()}")
    if level >= SINCE[Table.CHUNKS]:
        row = IndexRow(10, 2, 0, 0, 5, *range(11, 19), b"d" * 16, 19, removed=1, data=b"batch")
        found.append(f"archived_chunk - {zstandard.decompress(chunks.pack([row]).data).hex()}")
    frame = peer_pb2.PeerFrame(term=3, boot_id=9, forward_request=peer_pb2.ForwardRequest(id=1, op=b"op"))
    found.append(f"peer_frame - {encode_frame(frame).hex()}")
    return found


@pytest.mark.parametrize("level", range(FIRST, LATEST + 1))
def test_bytes_on_disk_and_between_brokers(level: int, monkeypatch: pytest.MonkeyPatch) -> None:
    number_snapshots_as_of(level, monkeypatch)
    assert lines(level) == rows_of(level).read_text().splitlines()


if __name__ == "__main__":
    rows_of(LATEST).write_text("\n".join(lines(LATEST)) + "\n")
