"""Keeps brokers of different histories from replicating to each other.

A history is one log from its founding, restore or recovery on. Raft takes two entries of the same index and
term for the same entry, which holds within one history only. The first committed configuration names the
history with a random id, and brokers compare ids when they meet.

A link can be older than an id, because a broker learns the id only from the log. Two more rules cover that:

* A broker that learns its id checks its links again.
* A broker that has an id follows only a leader that has shown the same id, or whose data directory is that
  of a member. For any other leader it makes the link anew, to hear the leader's present id.

A broker that is catching up has entries, but no committed configuration names its data directory yet. It
stores the id of the leader that sends it the log, and shows that id to its peers meanwhile.

A broker that has missed the first configuration knows only the members of its settings, but the leader may
have been added later. The broker admits such a peer if one of those members shows the same history.
"""

from __future__ import annotations

import xxhash

from holdfast.cluster import events
from holdfast.cluster.configuration import short_id
from holdfast.cluster.raft.followers import Follower
from holdfast.cluster.raft.membership.roster import Roster
from holdfast.cluster.raft.state import RaftState
from holdfast.storage import incarnation
from holdfast.storage.journal import FIRST_BASE_INDEX
from holdfast.v1 import peer_pb2

#: The minimum number of seconds between two reconnections that ask for a peer's history id.
_ASK_AGAIN_AFTER = 1.0


class Histories:
    """Compares this node's history with those of its peers; on the engine's thread.

    Attributes:
        foreign: the members that had another history when they were last heard. Any thread may read it.
    """

    def __init__(self, core: RaftState, roster: Roster) -> None:
        self._core = core
        self._roster = roster
        self._checked_with = b""
        #: This node follows no leader before this monotonic time.
        self.follows_from = float("-inf")
        #: Since the last tick, this node has refused an unknown peer that reported a history id.
        self._stranger_called = False
        self.foreign: frozenset[str] = frozenset()
        with core.store.read() as reader:
            self._source = incarnation.read_source(reader)

    @property
    def shown(self) -> bytes:
        """Return the history id for handshakes: this node's own, or that of the leader that sent its log."""
        log = self._core.journal
        return log.history or (self._source if log.last_index > FIRST_BASE_INDEX else b"")

    def new_id(self) -> bytes:
        """Return an id for a new history. The data directory's random name makes the id unique."""
        core = self._core
        return xxhash.xxh3_128_digest(b"%s %d %d" % (core.directory.name, core.term, core.journal.last_index))

    @property
    def commit_without_id(self) -> int:
        """Return the commit index of a log that has no configuration; 0 for any other log."""
        return self._core.commit_index if self._core.journal.configuration is None else 0

    def differs(self, hello: peer_pb2.Hello) -> bool:
        """Tell whether a peer certainly has another history."""
        log = self._core.journal
        if self.shown and hello.history:
            return self.shown != hello.history
        # One log has no history id, as at feature level 1. The other log has a configuration entry with an
        # id. If the first log is committed up to that entry's index, it would hold the same entry in a shared
        # history. It does not, so the histories differ.
        if log.history:
            return hello.commit_index >= log.configuration_index
        return bool(hello.history) and 0 < hello.configuration_index <= self.commit_without_id

    def explain(self, hello: peer_pb2.Hello) -> str:
        """Return the text that both brokers log when they refuse each other."""
        ids = {self._core.node_id: self.shown, hello.node_id: hello.history}
        one, other = sorted(ids)
        its, others = (short_id(ids[node_id]) or "no id" for node_id in (one, other))
        return (
            f"{one} has another history ({its}) than {other} ({others}): one side was founded on empty data "
            "directories, restored, recovered or promoted. "
            "Both keep their data, and neither replicates to the other. "
            "Run `holdfast cluster status` to see what to do, before you empty any data directory"
        )

    def past_is_known(self) -> bool:
        """Tell whether a member has shown committed entries that this node's empty log lacks."""
        last = self._core.journal.last_index
        return any(peer.hello.history or peer.hello.commit_index > last for peer in self._roster.voters)

    def is_shared_by_member(self, hello: peer_pb2.Hello) -> bool:
        """Tell whether a voter has reported the same history id as this peer."""
        voters = self._roster.voters
        return bool(hello.history) and any(peer.hello.history == hello.history for peer in voters)

    def note_stranger(self, hello: peer_pb2.Hello) -> None:
        """Note that a peer was refused because no member has shown its history."""
        self._stranger_called |= bool(hello.history)

    def may_follow(self, leader: Follower, now: float) -> bool:
        """Tell whether a leader shares this node's history. If not, reconnect to get its current id."""
        if now < self.follows_from:
            return False
        own, hello = self.shown, leader.hello
        if not own or hello.history == own:
            self._note_source(hello.history)
            return True
        if not hello.history and self._may_lack_id(leader):
            return True
        self.note_foreign(leader.node_id)
        if now - leader.connected_at >= _ASK_AGAIN_AFTER:
            self._core.transport.disconnect(leader.node_id, "it has not shown this broker's history")
        return False

    def _may_lack_id(self, leader: Follower) -> bool:
        """Tell whether this node may follow a leader whose handshake has no history id."""
        if leader.member is not None and leader.member.directory == leader.hello.directory:
            return True
        # The leader learns the id only when the first configuration is committed, which may need this voter's
        # ack. So a voter whose own log has no id yet accepts a leader without one.
        return not self._core.journal.history and self._roster.votes

    def _note_source(self, history: bytes) -> None:
        """Store the id in the open transaction, so that it is durable no later than the entries."""
        if history != self._source:
            self._source = history
            incarnation.write_source(self._core.store.writer(), history)

    def tick(self, now: float) -> None:
        """End the links whose handshakes are out of date."""
        if self._stranger_called:
            self._stranger_called = False
            self._ask_members_again(now)
        self._end_foreign_links()

    def _ask_members_again(self, now: float) -> None:
        """Reconnect to voters that reported no history id: their ids may prove an unknown leader genuine."""
        core = self._core
        if core.leader_id is not None:
            return
        for peer in self._roster.voters:
            if peer.connected and not peer.hello.history and now - peer.connected_at >= _ASK_AGAIN_AFTER:
                core.transport.disconnect(peer.node_id, "it may have a history that it has not shown")

    def _end_foreign_links(self) -> None:
        """End the links to brokers of other histories, once this node has learnt its own id."""
        core = self._core
        shown = self.shown
        if shown == self._checked_with:
            return
        self._checked_with = shown
        # Store the id separately now. The log yields the id only if a configuration lists this data
        # directory, and the directory gets a new name if it turns out to be an old copy.
        self._note_source(shown)
        for peer in core.followers.values():
            if peer.connected and self.differs(peer.hello):
                core.transport.disconnect(peer.node_id, "it has another history")

    def note_foreign(self, node_id: str) -> None:
        """Count that a peer was refused or ignored for its history, and remember it if it is a member."""
        core = self._core
        if node_id in self._roster.configuration:
            self.foreign |= {node_id}
        if core.emit is not None:
            core.emit(events.FrameDropped(node_id, "other_history"))

    def note_linked(self, node_id: str) -> None:
        """Forget that a peer had another history: it has passed a handshake since."""
        self.foreign -= {node_id}
