"""Tracks the offset windows, the pause and the rate of a named replay on the leader."""

from __future__ import annotations

from holdfast.cluster.delivery.group.shared.partitions import GroupPartitions
from holdfast.cluster.delivery.group.shared.replay_filter import ReplayFilter
from holdfast.cluster.delivery.log.keys import PartitionKey
from holdfast.cluster.delivery.partition.limiter import WHOLE, Limiter
from holdfast.cluster.delivery.partition.rates import Rate
from holdfast.cluster.state.replay_view import StoredReplay, find_replay, progress_of
from holdfast.storage.port import Reader
from holdfast.v1 import bus_pb2, log_pb2

#: This offer tells members that there is no replay to join.
NO_OFFER = bus_pb2.ReplayOffer()


def offer_of(reader: Reader, name: str, present: bus_pb2.ReplayOffer) -> bus_pb2.ReplayOffer:
    """Return the offer to join a group's latest replay, or the object ``present`` if nothing has changed.

    An existing offer stays when its replay is done, because the replay's own streams announce the end after
    their last records.
    """
    replay = find_replay(reader, name) if name else None
    if replay is None or replay.row.paused:
        return NO_OFFER
    offer = bus_pb2.ReplayOffer(name=name, id=replay.row.id, rate=replay.row.rate)
    if offer == present:
        return present
    return offer if progress_of(reader, replay).remaining else NO_OFFER


class Replaying:
    """Limits the deliveries of a replay's hidden group, and notices when the replay is done.

    Attributes:
        ends: for each topic id, the offset at which the window of each partition ends.
        with_gaps: the partitions whose windows leave out records that the live group had not settled.
        limiter: holds the replay to its own rate.
    """

    def __init__(self, replay: StoredReplay, limiter: Limiter, now: float) -> None:
        self.filter = ReplayFilter(replay.row.definition)
        self.ends = {window.topic_id: list(window.ends) for window in replay.row.windows}
        self.with_gaps = {(window.topic_id, n) for window in replay.row.windows for n in window.gaps}
        self._starts = {window.topic_id: list(window.starts) for window in replay.row.windows}
        self.is_paused = False
        self.limiter, is_new = limiter, not limiter.was_on
        self.follow(replay.row)
        # A replay promises never to exceed its rate, so neither its start nor a new leader brings a burst.
        self.limiter.advance(now)
        if is_new:
            self.limiter.forgo_burst(WHOLE)
        self._open = [(topic, number) for topic, ends in self.ends.items() for number in range(len(ends))]

    def covers(self, key: PartitionKey, offset: int) -> bool:
        """Tell whether an offset lies in the window of a partition."""
        topic_id, partition = key
        starts = self._starts.get(topic_id, [])
        return partition < len(starts) and starts[partition] <= offset < self.ends[topic_id][partition]

    def follow(self, row: log_pb2.ReplayRow) -> None:
        """Adopt the pause and the rate of the replay's row."""
        self.is_paused = row.paused
        self.limiter.redefine(Rate.of(row.rate))

    def is_done(self, partitions: GroupPartitions) -> bool:
        """Tell whether every window is durably settled and sent. Finished partitions are checked once."""
        while self._open:
            partition = partitions.get(self._open[-1])
            if partition is not None and (partition.flow.durable < partition.flow.stop or partition.owed):
                return False
            self._open.pop()
        return True
