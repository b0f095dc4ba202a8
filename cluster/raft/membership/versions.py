"""Keeps brokers apart whose logs are two versions of one history.

When a majority of the disks goes back to snapshots, the history keeps its id, and indexes and terms are used
a second time. The leaderships (``storage/leaderships.py``) show where the versions part. Two rules use them,
and neither can apply in a cluster whose disks have forgotten nothing:

* Two brokers whose committed entries differ refuse each other's handshakes.
* A broker does not follow a leader that lacks one of its committed entries. The leader's frames carry its
  leaderships until the follower's first ack on a link, because the link may be older than the fork.

As with two histories, both sides keep their data and keep running. Each stores where the versions part, for
``holdfast export-lost``, until the two have met again with logs that agree.
"""

from __future__ import annotations

import logging

from holdfast.cluster.raft.followers import Follower
from holdfast.cluster.raft.membership.histories import Histories
from holdfast.cluster.raft.membership.roster import Roster
from holdfast.cluster.raft.messages import PeerFrame
from holdfast.cluster.raft.state import RaftState
from holdfast.storage import incarnation, leaderships
from holdfast.storage.incarnation import OtherVersion
from holdfast.v1 import peer_pb2

logger = logging.getLogger(__name__)

#: A refused peer's report that it has a leader stays valid for this many seconds. This node keeps dialling
#: the peer, and each handshake renews the report.
_LED_FOR = 30.0


class Versions:
    """Compares this node's leaderships with those of its peers; on the engine's thread."""

    def __init__(self, core: RaftState, roster: Roster, histories: Histories) -> None:
        self._core = core
        self._roster = roster
        self._histories = histories
        self._other_led_until = float("-inf")
        with core.store.read() as reader:
            self._other = incarnation.read_other_version(reader)

    @property
    def is_left_behind(self) -> bool:
        """Tell whether another version of the log has a leader, and this one has none; from any thread."""
        return self._core.leader_id is None and self._core.clock.monotonic() < self._other_led_until

    def check(self, hello: peer_pb2.Hello) -> str:
        """Return why a peer of the same history must be refused, or an empty string."""
        core = self._core
        if hello.history != self._histories.shown:
            return ""
        fork = leaderships.find_fork(core.journal.leaderships(), leaderships.decode(hello.leaderships))
        if fork is None or fork.first_index > min(core.commit_index, hello.committed_index):
            return ""
        if hello.has_leader:
            self._other_led_until = core.clock.monotonic() + _LED_FOR
        return self._keep_apart(hello.node_id, fork)

    def may_follow(self, leader: Follower, frame: PeerFrame) -> bool:
        """Tell whether the leader that sent a frame has all entries that this node knows as committed."""
        if not frame.leaderships:
            return True
        core, log = self._core, self._core.journal
        ours, theirs = log.leaderships(), leaderships.decode(frame.leaderships)
        fork = leaderships.find_fork(ours, theirs)
        if fork is None:
            return True
        if fork.first_index <= core.commit_index:
            self._keep_apart(leader.node_id, fork)
            core.transport.disconnect(leader.node_id, "it has another version of the log")
            return False
        if {each.term for each in set(ours).difference(theirs)} & {each.term for each in theirs}:
            # Raft drops an uncommitted tail that conflicts with the leader's log. But Raft cannot see a
            # conflict if two leaders used the same term, so the tail is dropped here.
            logger.warning(
                "this broker drops its log entries %d to %d, which it does not know as committed: their term "
                "was used twice, as after a start on old snapshots, and the leader %s has other entries",
                fork.first_index,
                log.last_index,
                leader.node_id,
            )
            log.deleteEntriesFrom(fork.first_index - log.base_index)
            self._roster.refresh()
        return True

    def note_linked(self, node_id: str) -> None:
        """Forget a peer's other version: the peer has passed a handshake since."""
        if self._other is not None and self._other.node_id == node_id:
            self._store(None)

    def _keep_apart(self, node_id: str, fork: leaderships.Fork) -> str:
        one, other = sorted((self._core.node_id, node_id))
        text = (
            f"{one} and {other} have two versions of one log, which differ at the committed entry "
            f"{fork.first_index}: one side was started on snapshots or copies of its disks. Both keep "
            "their data, and neither replicates to the other. Before you empty a data directory, stop its "
            "broker and save its records with `holdfast export-lost`"
        )
        self._histories.note_foreign(node_id)
        if self._other is None or self._other.shared_index != fork.shared_index:
            logger.error("%s", text)
            self._store(OtherVersion(node_id, fork.shared_index))
        return text

    def _store(self, other: OtherVersion | None) -> None:
        self._other = other
        incarnation.write_other_version(self._core.store.writer(), other)
        self._core.journal.needs_commit = self._core.needs_tick = True
