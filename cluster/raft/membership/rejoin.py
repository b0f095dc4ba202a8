"""Restricts a node that started with an empty store, because it may have lost an earlier disk.

It may have confirmed entries and given votes, and has forgotten both. Until it
is known that this can do no harm, it is *joining*: it takes appends and
snapshots, and neither votes nor stands. The steps are:

1. It asks every member for its term. Before all have answered (and enough of
   them are full voters) its replies to a leader are marked *uncounted*: no
   entry is committed, no read round confirmed, no leader kept in office by
   them, because it might have promised itself to a newer term.
2. Then it has adopted the highest term, and its replies count.
3. Once it has everything up to a commit index that the leader of its term
   named after step 2, it is a full voter; in its present term it votes for
   nobody, because it may have voted in it.

At the birth of a cluster there is no past: when everybody says so, or a
majority does and the rest is silent for a while, a node is a voter at once.
Without ``auto_found`` an operator has to ask one node for that, and all members
have to say so. The other nodes then follow the one that was asked.

**Why this is safe.** Let W be the node, n the number of voters and m a majority of them. Fewer than m nodes
have forgotten at a time; with more, records may be gone whatever is done.

*Why W is not counted at first.* Say W had voted for a leader B of term t' and confirmed B's entries. An older
leader A, still at t < t', could now collect W's acks: another entry would be committed at the same index, or
a read confirmed that misses B's. So nothing W says may count before it knows every term it may have taken
part in (``test_without_the_cure_a_leader_of_old_goes_on`` shows it).

*Step 2 knows them all.* W took part in term t by a vote for, or an ack to, some X, and X wrote t down before
W heard of it. X answers with a term of at least t, also after a restart, and also when it was a candidate
that does not lead yet. If X has lost its disk as well, its candidacy is over; and if it ever led in t, one of
its m voters has forgotten nothing, and answers at least t. No crash takes an answer back, for it waits for
the commit. With the highest term adopted, W refuses everything older, and its acks and round answers are
those of any follower: that it has forgotten *entries* does not matter to them. In the highest term itself W
may have voted, so that vote is blocked: it is stored as one for itself, and W does not stand.

*Entries are safe while W does not vote.* An entry was committed by a majority Q, with W's lost copy in it. A
new leader has m votes, all of nodes that remember. If k nodes have forgotten, at least m - k of Q are among
the n - k that remember. Since m + m > n, the two meet: the new leader has the entry.

*Entries are safe once W votes.* W must hold all that its lost copies helped to commit, or it would elect a
log without them. Step 3 asks for all up to a commit index c of W's present term. A leader of a later term
than any W took part in has all of them, below its first own commit, so at or below c. A leader of the same
term may have counted W's old acks. But it heard of W's new run before it answered, which sets W's match index
to 0 (``_same_run``): what it counted is at or below c, and old acks count no more. A leader of an older term
is refused.

*What that means.* Of three nodes both others must answer, and remember. With one of them down the cluster
stands until it is back; W is fed meanwhile. Of five all four answer, and three of them remember. With one
down W is fed, and the other three go on; W votes when the missing one is back, or has itself been replaced.
Two disks lost at once mend together. Of two nodes the other one is no majority, so the cluster stops: the
lost directory may return, and both nodes would then have gone on without each other.

*Birth.* A node that is not fresh ends it: W then knows of a past, and stores that. No term grows before a
majority of voters has been born (pre-vote), so one that is born late is not locked out. A majority of empty
disks, with every other node out of reach, cannot be told from a birth. That is the loss of a majority in any
case; the wait is there so that a survivor that is up is heard.

A store of an earlier version, with a term or a log, has joined. A peer of an earlier version answers no
query: W stays joining until that is upgraded.

*Feature level.* All of this is for logs of feature level 1, where the voters are those of the settings. From
level 2 on a voter is known by its data directory: a node that lost its own is another one. It is removed as a
voter, gets the log, and is added again (``automatic_changes.py``), for which a majority of the others is
enough. W stops joining when its log names its new directory. An earlier configuration is not enough: it may
be uncommitted, and then a candidate at level 1 would still count W's vote. A configuration without W's id is
enough, though. Either W was no voter at level 1, or it was removed after the rise was committed, and then its
log is ahead of that of every candidate at level 1.
"""

from __future__ import annotations

from dataclasses import dataclass

from holdfast.cluster import events
from holdfast.cluster.raft.followers import Follower
from holdfast.cluster.raft.membership import quorum
from holdfast.cluster.raft.membership.roster import Roster
from holdfast.cluster.raft.messages import PeerFrame
from holdfast.cluster.raft.state import RaftState
from holdfast.errors import FailedPreconditionError, UnavailableError
from holdfast.storage import membership
from holdfast.storage.journal import FIRST_BASE_INDEX
from holdfast.storage.membership import Membership


@dataclass(frozen=True, slots=True)
class _Answer:
    """Holds a member's last reply to a join query."""

    term: int
    fresh: bool
    joined: bool


class Rejoin:
    """This node's own joining, and its answers to others that join."""

    def __init__(self, core: RaftState, roster: Roster) -> None:
        self._core = core
        self._roster = roster
        with core.store.read() as reader:
            found = membership.read(reader)
        #: The mark is written with the first transaction of the engine's thread.
        self._unmarked = found is None
        self._membership = found or Membership.NEW
        self._forgets = core.cures.joining_does_not_vote
        #: While joining, this node neither votes nor stands for election.
        self.joining = self._forgets and self._membership is not Membership.JOINED
        #: While this is set, leaders do not count this node's acks.
        self.uncounted = self.joining
        self._answers: dict[str, _Answer] = {}
        #: The term and the commit index that its leader named after ``uncounted`` ended.
        self._confirmed: tuple[int, int] | None = None
        self._began_at: float | None = None
        self._next_query = 0.0

    @property
    def fresh(self) -> bool:
        """Tell whether this node has no term, no entry, and no evidence that the cluster has any."""
        journal = self._core.journal
        return (
            self._membership is not Membership.REJOINING
            and self._core.term == 0
            and journal.last_index == journal.base_index == FIRST_BASE_INDEX
        )

    @property
    def waits_for_founding(self) -> bool:
        """Tell whether this node is empty and may not be born before an operator asks for it."""
        core = self._core
        return not core.settings.auto_found and self.joining and self.fresh and not self._roster.waits

    def found(self) -> None:
        """Become a voter of a new cluster at an operator's request; do nothing on a node that has joined.

        Raises:
            FailedPreconditionError: the node waits to be added, or a member has data.
            UnavailableError: a member has not answered, and may have data.
        """
        core = self._core
        if not self.joining:
            return
        if self._roster.waits:
            raise FailedPreconditionError(
                f"{core.node_id} was started with --join and waits to be added; only brokers with `members`, "
                "or a single broker, can found a cluster"
            )
        with_data = sorted(node_id for node_id, answer in self._answers.items() if not answer.fresh)
        if with_data or not self.fresh:
            raise FailedPreconditionError(
                f"the cluster was founded before, says {', '.join(with_data) or core.node_id}. If a "
                "majority has lost its data, run `holdfast recover` on a broker that still has the data"
            )
        silent = [f.node_id for f in self._roster.voters if not f.connected or f.node_id not in self._answers]
        if silent:
            raise UnavailableError(
                f"{core.node_id} cannot reach {', '.join(sorted(silent))}; a cluster is founded only when "
                "all members are up and empty"
            )
        self._joined(born=True)

    # -- the node that joins ------------------------------------------------------

    def connected(self, follower: Follower, now: float) -> None:
        """Query a peer that has just connected. This runs before any frame of the link is handled."""
        self._begin(now)
        if self.joining:
            if not self._core.settings.auto_found:
                # The peer may have returned with another disk, so founding needs a new answer from it.
                self._answers.pop(follower.node_id, None)
            self._ask(follower)

    def tick(self, now: float) -> None:
        """Repeat the join queries when they are due, and check whether joining is complete."""
        self._begin(now)
        if not self.joining:
            return
        if self._is_known_by_directory():
            # The log identifies voters by data directory, so the votes of a lost directory do not bind this
            # one.
            self.joining = self.uncounted = False
            self._mark(Membership.JOINED)
            return
        if now >= self._next_query:
            self._next_query = now + self._core.settings.join_query
            for follower in self._core.followers.values():
                if follower.connected:
                    self._ask(follower)
        self._settle(now)

    def _is_known_by_directory(self) -> bool:
        """Tell whether the log shows that this node's vote cannot pass for that of a lost data directory."""
        core = self._core
        configuration = core.journal.configuration
        if configuration is None:
            return False
        own = configuration.member(core.node_id)
        # A leader of release 0.3 may promote a learner before its log names it, and then needs its vote.
        return own is None or own.directory == core.directory.name

    def forget(self) -> None:
        """Mark the store as rejoining in the open transaction, because it is an outdated copy."""
        self._mark(Membership.REJOINING)

    def next_wakeup(self) -> float:
        """Return when a joining node next queries its peers and checks its progress."""
        return self._next_query

    def _begin(self, now: float) -> None:
        if self._began_at is not None:
            return
        self._began_at = now
        if self._unmarked:
            self._unmarked = False
            self._mark(Membership.NEW if self._forgets else Membership.JOINED)
        if self.joining and self._core.emit is not None:
            self._core.emit(events.JoiningBegan(self._membership is Membership.REJOINING))

    def _ask(self, follower: Follower) -> None:
        core = self._core
        core.outbox.send(follower.node_id, core.envelope.join_query(core.term, core.envelope.boot_id))

    def on_reply(self, follower: Follower, frame: PeerFrame, now: float) -> None:
        """Handle a member's reply. The caller has already adopted a higher term in it."""
        core = self._core
        reply = frame.join_reply
        if not self.joining or reply.nonce != core.envelope.boot_id:
            return
        self._answers[follower.node_id] = _Answer(frame.term, reply.fresh, reply.joined)
        if not reply.fresh and self._membership is Membership.NEW:
            self._mark(Membership.REJOINING)
        if reply.commit_index and frame.term == core.term and not self.uncounted:
            self._confirmed = (frame.term, reply.commit_index)
        self._settle(now)

    def _settle(self, now: float) -> None:
        core = self._core
        if self._roster.waits:
            return
        if self.waits_for_founding and not any(answer.joined for answer in self._answers.values()):
            return
        if self._roster.alone or self._is_birth(now):
            self._joined(born=True)
            return
        if self.uncounted and self._knows_all_terms():
            self.uncounted = False
            # This node may have voted in this term before it lost its disk.
            core.block_vote()
            if core.emit is not None:
                core.emit(events.JoiningCounts(core.term))
            # Ask for the commit index at once.
            self._next_query = now
        if self.uncounted or self._confirmed is None:
            return
        term, index = self._confirmed
        if term == core.term and core.commit_index >= index:
            core.block_vote()
            self._joined(born=False)

    def _is_birth(self, now: float) -> bool:
        """Tell whether the cluster is new.

        Every answer must say so, and the answers must come from all members, or from a majority after
        ``birth_wait``.
        """
        if not self.fresh or not all(answer.fresh for answer in self._answers.values()):
            return False
        members = len(self._core.followers) + 1
        fresh = len(self._answers) + 1
        if fresh == members:
            return True
        waited = self._began_at is not None and now >= self._began_at + self._core.settings.birth_wait
        return quorum.is_majority(fresh, members) and waited

    def _knows_all_terms(self) -> bool:
        """Tell whether all others have answered, and a majority of the members has forgotten nothing."""
        members = len(self._core.followers) + 1
        remember = sum(answer.joined for answer in self._answers.values())
        return len(self._answers) + 1 == members and quorum.is_majority(remember, members)

    def _joined(self, *, born: bool) -> None:
        core = self._core
        self.joining = self.uncounted = False
        self._mark(Membership.JOINED)
        if core.emit is not None:
            core.emit(events.Joined(born, core.term, core.commit_index))

    def _mark(self, mark: Membership) -> None:
        self._membership = mark
        membership.write(self._core.store.writer(), mark)
        # Votes and acks must wait until the mark is durable.
        self._core.journal.needs_commit = True

    # -- the others ---------------------------------------------------------------

    def on_query(self, follower: Follower, frame: PeerFrame, now: float) -> None:
        """Tell a joining node this node's term and state.

        The link belongs to the asker's current run, so acks of earlier runs no longer count. The commit
        index therefore covers every entry that the asker ever helped to commit. The reply is held until the
        flush, so that a crash cannot undo what it reports.
        """
        core = self._core
        reply = core.envelope.join_reply(
            core.term,
            nonce=frame.join_query.nonce,
            fresh=self.fresh,
            joined=not self.joining,
            commit_index=core.commit_index if core.ready_to_read else 0,
        )
        core.outbox.hold(follower.node_id, reply)
