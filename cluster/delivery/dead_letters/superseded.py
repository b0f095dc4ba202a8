"""Finds the redriven copies that a group must not get, because it reads their originals again.

A record that failed and was redriven is in its topic twice. A seek to before both would deliver both. The
group gets the original, which keeps its place in the order. Only copies that existed at the seek are
superseded: an operator who redrives later wants that record to be delivered.
"""

from __future__ import annotations

from collections.abc import Callable

from holdfast.cluster.delivery.dead_letters.record_format import failed_place
from holdfast.cluster.delivery.log.group_rows import Restart
from holdfast.cluster.delivery.log.keys import PartitionKey
from holdfast.headers import REDRIVE_GROUP
from holdfast.records import Headers
from holdfast.storage import topics
from holdfast.storage.port import Reader

#: A batch that does not contain these bytes holds no copy; a redrive does not compress its batches.
COPY_MARK = REDRIVE_GROUP.encode()


def is_superseded(
    reader: Reader,
    group: str,
    headers: Headers,
    appended_at: int,
    restart_of: Callable[[PartitionKey], Restart],
) -> bool:
    """Tell whether a record is a copy for this group, and the group reads the record that failed again.

    Args:
        appended_at: the log index of the entry that appended the record.
        restart_of: gives the group's last restart in a partition.

    Raises:
        DamagedRowError: a row is damaged on this node.
    """
    place = failed_place(headers) if (REDRIVE_GROUP, group.encode()) in headers else None
    topic = None if place is None else topics.find(reader, place.topic)
    # An imported copy may name a topic that was deleted since, and whose name another one has now.
    if place is None or topic is None or place.append_time_us < topic.created_at_us:
        return False
    restart = restart_of((topic.id, place.partition))
    return appended_at < restart.at and restart.offset <= place.offset
