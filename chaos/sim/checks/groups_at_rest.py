"""What every node holds of a defined group when all is over, read from its store."""

from __future__ import annotations

from collections.abc import Iterator

from holdfast.chaos.checker.delivery_events import DeadLetter, FlowAtRest, LagRead, Redriven, RetryAtRest
from holdfast.chaos.sim.clients.workers import Work
from holdfast.chaos.sim.cluster import SimCluster
from holdfast.cluster.delivery.dead_letters import record_format as dead_letters
from holdfast.cluster.delivery.log.crash_backoff import next_attempt_us
from holdfast.cluster.delivery.log.lag import LagReader
from holdfast.cluster.state.group_view import effective_definition
from holdfast.headers import REDRIVE_COUNT, REDRIVE_OFFSET, REDRIVE_PARTITION, REDRIVE_TOPIC
from holdfast.records import decode_batch
from holdfast.storage import acks, bits, flow_homes, groups, partitions, retries, topics
from holdfast.storage.port import Reader


def read_group(cluster: SimCluster, work: Work) -> Iterator[FlowAtRest | LagRead | DeadLetter | Redriven]:
    """The group on every node; dead letters and redriven records of one, for logs are compared elsewhere.

    Raises:
        StorageError: a row is damaged.
    """
    group = work.group
    for number, node in enumerate(cluster.members):
        applied = node.engine.status().visible_index if node.engine is not None else 0
        with cluster.read(node) as reader:
            digest, definition = groups.digest(reader).hex(), effective_definition(reader, group)
            names = {topic.id: topic.name for topic in topics.scan(reader)}
            for at in list(groups.offsets(reader, group)):
                if at.topic_id not in names:
                    continue
                flow = flow_homes.rows_key(reader, group, at.topic_id, at.partition)
                yield FlowAtRest(
                    node=node.node_id,
                    group=group,
                    topic=names[at.topic_id],
                    partition=at.partition,
                    floor=at.offset,
                    settled=settled_ranges(reader, flow),
                    retries=[
                        RetryAtRest(
                            offset, row.attempts, next_attempt_us(row, offset, definition), int(row.state)
                        )
                        for offset, row in retries.scan(reader, flow)
                    ],
                    stamp_us=node.clock.wall_us(),
                    applied_index=applied,
                    digest=digest,
                )
            for lag in LagReader(reader).group(group):
                yield LagRead(
                    group=group,
                    topic=lag.topic,
                    partition=lag.key[1],
                    node=node.node_id,
                    applied_index=applied,
                    records=lag.records,
                    oldest_append_us=lag.oldest_append_us,
                    at=cluster.world.now,
                )
            if number == 0:
                yield from _letters(reader, work.dead)
                yield from _redriven(reader, work)


def settled_ranges(reader: Reader, flow: bytes) -> list[tuple[int, int]]:
    """What is settled above the floor, as ``(first, end)``."""
    return [span for chunk, stored in acks.scan(reader, flow) for span in bits.ranges_of(chunk, stored)]


def _records(reader: Reader, name: str) -> Iterator[tuple[int, int, dead_letters.Plain]]:
    """All of a topic: partition, offset and record."""
    topic = topics.find(reader, name)
    for number in range(0 if topic is None else topic.partitions):
        assert topic is not None
        for row in partitions.index_scan(reader, topic.id, number, 0):
            batch = decode_batch(partitions.read_batch(reader, row, verify=True))
            for at in range(batch.count):
                yield number, row.base_offset + at, dead_letters.column(batch, at)


def _letters(reader: Reader, name: str) -> Iterator[DeadLetter]:
    for partition, offset, record in _records(reader, name):
        letter = dead_letters.read(record)
        death = letter.death
        yield DeadLetter(
            topic=name,
            partition=partition,
            offset=offset,
            value=letter.record.value.decode(),
            group=death.group,
            origin_topic=death.topic,
            origin_partition=death.partition,
            origin_offset=death.offset,
            attempts=death.attempts,
            redrives=letter.redrives,
        )


def _redriven(reader: Reader, work: Work) -> Iterator[Redriven]:
    for partition, offset, record in _records(reader, work.topic):
        said = dict(record.headers)
        if REDRIVE_COUNT in said:
            yield Redriven(
                topic=work.topic,
                partition=partition,
                offset=offset,
                value=record.value.decode(),
                group=work.group,
                origin_topic=said[REDRIVE_TOPIC].decode(),
                origin_partition=int(said[REDRIVE_PARTITION]),
                origin_offset=int(said[REDRIVE_OFFSET]),
                redrives=int(said[REDRIVE_COUNT]),
            )
