"""Compares the brokers' hashes of their states, and gives the verdict on one that a majority contradicts.

The leader runs one *check* after another, within the appends and acks of its heartbeats:

1. The leader names its commit index, say 900. No follower has applied more, because none knows of more.
2. Each broker notes its hash when it has applied entry 900, and each follower reports that hash.
3. If a majority of the voters has the same hash, the leader announces it, and begins the next check.
4. Each broker compares the announced hash with its own. That includes the leader, standbys and learners. A
   broker that lags keeps the announcement until it has applied entry 900.

A hash covers all earlier entries, so a check that gets lost only delays the verdict. A broker that is
contradicted has *diverged*. It stores that verdict, applies no further entry, never leads, and serves nothing
of its state. It still votes and stores the log, until it is spared like any broker with damage
(``repair.py``). To Raft, such a broker is a voter whose election timer never fires.

Nobody has diverged if no majority agrees, or if the members run different releases: two upgraded brokers with
one bug would outvote the only correct one. The difference is then only reported.
"""

from __future__ import annotations

import logging
from collections import Counter
from dataclasses import dataclass, field

from holdfast.cluster import events
from holdfast.cluster.raft.followers import Follower
from holdfast.cluster.raft.membership.roster import Roster
from holdfast.cluster.raft.repair import Repair
from holdfast.cluster.raft.state import RaftState
from holdfast.common.feature_levels import STATE_HASHES
from holdfast.storage import state_hash
from holdfast.storage.damage import MOVE_ASIDE, DamagedRowError
from holdfast.v1.peer_pb2 import DAMAGE_FOUND, DAMAGE_KNOWN_AT_START, AgreedState, AppendReply, StateCheck

logger = logging.getLogger(__name__)

_NO_MAJORITY = (
    "the states of {names} differ, and no majority of the voters agrees on one, so no broker stops. If you "
    "know which broker to trust, first let it lead, because a full copy repeats the leader's state. Then "
    "start every voter that is down, or add brokers, until a majority agrees; the others then stop, and name "
    "the cure"
)
_OTHER_RELEASES = (
    "the state of {name} differs from that of a majority of the voters. No broker stops, because the brokers "
    "run different releases, and the majority may have a bug. Change no broker's release until you have "
    "chosen the state to keep: as soon as all run the same release, {name} stops"
)
_WAITS = (
    "the cluster has no leader, and this broker must not lead, because its state has diverged. If its log is "
    "longer than that of the other running voters, the cluster waits for a voter that is down: start that "
    "voter. If it is lost, stop all brokers and run `holdfast recover` on the one with the longest log"
)


@dataclass(slots=True)
class _Check:
    """Holds a leader's running check, and the result of the one before it."""

    term: int
    index: int
    began: float
    agreed: AgreedState | None
    #: Each broker's hash at ``index``. It is empty if the broker cannot tell.
    answers: dict[str, bytes] = field(default_factory=dict)


class Agreement:
    """Takes part in the checks of hashes, on the engine's thread.

    Attributes:
        difference: describes a difference that stops nobody, or is empty. Any thread may read it.
    """

    def __init__(self, core: RaftState, roster: Roster, repair: Repair) -> None:
        self._core = core
        self._roster = roster
        self._repair = repair
        self.difference = ""
        self._check: _Check | None = None
        #: The index that the leader has named last, and whether this node's next ack must answer.
        self._asked, self._owes_answer = 0, False
        #: This node's hash at the last named index that it has reached.
        self._own = 0, b""
        #: An announced hash for an index that this node has yet to apply, with the term of its leader.
        self._awaited: tuple[int, AgreedState] | None = None
        self._leaderless_since: float | None = None
        with core.store.read() as reader:
            if index := state_hash.diverged_at(reader):
                core.damage = DAMAGE_KNOWN_AT_START
                self._take_verdict(index)

    # -- on the leader ------------------------------------------------------------------------

    def next_check(self, now: float) -> StateCheck | None:
        """End the running check if it is decided, and return what this heartbeat tells the followers."""
        core, check = self._core, self._check
        # A new leader's commit index may be below what its followers have applied.
        if self._roster.configuration.level < STATE_HASHES.level or not core.ready_to_read:
            return None
        if check is None or check.term != core.term:
            check = _Check(core.term, core.commit_index, now, None)
        else:
            if (own := self._answer()) is not None:
                check.answers[core.node_id] = own
            check = self._decide(check, now)
        self._check = check
        told = StateCheck(index=check.index, agreed=check.agreed)
        if check.agreed is not None:
            # Decide this for each heartbeat, because a member of another release may just have connected.
            told.agreed.is_binding = self._is_one_release()
        self.hear(told)
        return told

    def on_reply(self, follower: Follower, reply: AppendReply) -> None:
        """Note a follower's hash, or its verdict on itself."""
        if (check := self._check) is not None and reply.state.index == check.index:
            check.answers[follower.node_id] = reply.state.hash
        if reply.diverged and not follower.diverged:
            follower.diverged = True
            text = "the state of %s differs from that of a majority of the voters; its log names the cure"
            logger.error(text, follower.node_id, extra={"peer": follower.node_id})

    def _decide(self, check: _Check, now: float) -> _Check:
        """Return the next check if this one has a result or cannot get one, and otherwise this one."""
        core, majority = self._core, self._roster.majority
        voters = [core.node_id, *(each.node_id for each in self._roster.voters if each.trusted)]
        answers = {name: check.answers[name] for name in voters if name in check.answers}
        hashes = Counter(filter(None, answers.values()))
        agreed = None
        if hashes and (usual := hashes.most_common(1)[0])[1] >= majority:
            agreed = AgreedState(index=check.index, hash=usual[0])
        elif len(answers) < majority or now - check.began < core.settings.election_max:
            return check  # A voter that answers late may still complete a majority.
        elif len(hashes) > 1:
            names = ", ".join(sorted(name for name, value in answers.items() if value))
            self._report(_NO_MAJORITY.format(names=names), check.index)
        return _Check(check.term, core.commit_index, now, agreed)

    def _is_one_release(self) -> bool:
        """Tell whether all members have run this leader's release when it last heard from them."""
        core = self._core
        known = (each.hello for each in core.followers.values() if each.member and each.hello_boot_id)
        own = core.settings.max_level, core.settings.release
        return all((hello.max_level, hello.software_version) == own for hello in known)

    # -- on every node --------------------------------------------------------------------------

    def hear(self, check: StateCheck) -> None:
        """Take the leader's question, and the result of its last check."""
        core = self._core
        self._asked, self._owes_answer = check.index, True
        if core.divergence:
            return
        if (agreed := check.agreed).index:
            if agreed.index == self._own[0]:
                self._judge(agreed, self._own[1])
            elif self._awaited is None or self._awaited[0] != core.term:
                self._awaited = core.term, agreed
        self.applied(core.applied_index)

    def applied(self, index: int) -> None:
        """Note and compare the hash after the entry at ``index``, if a check names that entry."""
        if index == self._asked and index != self._own[0]:
            self._own = index, self._read()
        if self._awaited is not None and index >= self._awaited[1].index:
            (term, agreed), self._awaited = self._awaited, None
            # After a promotion, the next leader's entry at that index may be another one.
            if index == agreed.index and term == self._core.term:
                self._judge(agreed, self._read())

    def complete(self, reply: AppendReply) -> None:
        """Add this node's verdict to a reply, and its answer if the leader waits for one."""
        # The reply's report of damage lets this node exit, so the verdict cannot wait for the next answer.
        reply.diverged = bool(self._core.divergence)
        if self._owes_answer and (own := self._answer()) is not None:
            self._owes_answer = False
            reply.state.index, reply.state.hash = self._asked, own

    def replaced(self) -> None:
        """Forget the noted hash, because a snapshot has replaced the state."""
        self._own = 0, b""

    def tick(self, now: float) -> None:
        """Say once in each outage that the cluster may be waiting because of this diverged node."""
        core = self._core
        if core.leader_id is not None:
            self._leaderless_since = None
        elif self._leaderless_since is None:
            self._leaderless_since = now
        elif now - self._leaderless_since >= 4 * core.settings.election_max:
            self._leaderless_since = float("inf")
            logger.error(_WAITS)

    def _answer(self) -> bytes | None:
        """Return the hash at the named index: None before it is applied, and empty if it is unknown."""
        if self._core.divergence:
            return b""
        if self._own[0] == self._asked:
            return self._own[1]
        return b"" if self._core.applied_index > self._asked else None

    def _read(self) -> bytes:
        try:
            return state_hash.read(self._core.store.writer())
        except DamagedRowError as damage:
            self._repair.want(damage)
            return b""

    def _judge(self, agreed: AgreedState, own: bytes) -> None:
        """Compare this node's hash with a majority's hash at the same index."""
        core = self._core
        if not own or core.divergence:
            return
        if own == agreed.hash:
            if self.difference:
                self.difference = ""
                logger.info("this broker's state agrees with that of a majority of the voters")
        elif not agreed.is_binding:
            self._report(_OTHER_RELEASES.format(name=core.node_id), agreed.index)
        else:
            # The flush comes first, so that no restart can serve the state once anybody knows the verdict.
            state_hash.set_diverged(core.store.writer(), agreed.index)
            core.persist_store()
            self._take_verdict(agreed.index)
            if core.emit is not None:
                core.emit(events.StatesDiffer(agreed.index, has_diverged=True))

    def _take_verdict(self, index: int) -> None:
        core = self._core
        found = f"the state of {core.node_id} differs from that of a majority of the voters"
        core.divergence = f"{found}, so it serves no clients: {MOVE_ASIDE}"
        core.damage = core.damage or DAMAGE_FOUND
        core.needs_tick, self.difference = True, ""
        # Log the cure later: it depends on whether the other brokers need this one for their majority.
        logger.error("%s, at or before log entry %d; it serves no clients", found, index)

    def _report(self, difference: str, index: int) -> None:
        if difference != self.difference:
            self.difference = difference
            logger.error("at or before log entry %d, %s", index, difference)
            if self._core.emit is not None:
                self._core.emit(events.StatesDiffer(index, has_diverged=False))
