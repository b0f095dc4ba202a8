"""Describes the archive from its rows alone, for the status call and the metrics."""

from __future__ import annotations

from itertools import islice

from holdfast.cluster.archive.ownership import may_delete, unconfirmed
from holdfast.cluster.archive.planning import stays_local, waiting
from holdfast.cluster.configuration import applied_configuration
from holdfast.storage import archive
from holdfast.storage.port import Reader
from holdfast.storage.topics import TopicRow
from holdfast.v1 import archive_pb2 as pb

_MAX_GAPS = 100


def describe_location(r: Reader) -> pb.ArchiveStatus:
    """Return the location, the brokers that cannot use it, and the numbers of unneeded objects."""
    location = archive.read_location(r)
    if location is None:
        return pb.ArchiveStatus()
    configuration = applied_configuration(r)
    owned = [may_delete(configuration, location, row) for row in archive.unsettled_objects(r) if row.is_dead]
    return pb.ArchiveStatus(
        location=location.url,
        unconfirmed=unconfirmed(configuration, location, voters_only=False),
        expired_objects=owned.count(True),
        inherited_objects=owned.count(False),
    )


def describe_topic(r: Reader, topic: TopicRow, now_us: int) -> pb.ArchivedTopic | None:
    """Return what of a topic is archived and what waits, or None if the topic does not use the archive."""
    totals = archive.totals(r, topic.id)
    gaps = list(islice(archive.scan_gaps(r, topic.id), _MAX_GAPS))
    if not (topic.archive_after_ms or totals.stored or gaps):
        return None
    due = waiting(r, topic, now_us)
    return pb.ArchivedTopic(
        name=topic.name,
        archive_after_ms=topic.archive_after_ms,
        records=totals.records,
        stored_bytes=totals.stored,
        waiting_records=due.records,
        waiting_bytes=due.size,
        waiting_ms=(now_us - due.since_us) // 1_000 if due.records else 0,
        stays_local=stays_local(r, topic),
        gaps=map(describe_gap, gaps),
    )


def describe_gap(gap: archive.Gap) -> pb.ArchiveGap:
    """Return the wire form of a gap."""
    return pb.ArchiveGap(
        partition=gap.partition, start_offset=gap.first, end_offset=gap.end, time_us=gap.at_us
    )
