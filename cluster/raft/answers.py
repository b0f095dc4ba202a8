"""Answers each request once, either to a local caller or to the peer that forwarded it."""

from __future__ import annotations

from holdfast.cluster import events
from holdfast.cluster.ports import EventSink
from holdfast.cluster.raft.messages import forward_reply
from holdfast.cluster.raft.proposals import Proposal, ProposalQueue, WaitingEntry
from holdfast.cluster.raft.reads import Read
from holdfast.cluster.raft.state import RaftState
from holdfast.cluster.results import Completed
from holdfast.errors import HoldfastError, NoLeaderError, OutcomeUnknownError
from holdfast.v1 import log_pb2, peer_pb2

#: The first message is for a deadline that passed before the operation was appended, and the second for a
#: later timeout.
TOO_LATE = "the deadline passed; nothing was done"
UNKNOWN_BY_NOW = "the deadline passed; the outcome is not known"


class Answers:
    """Collects a turn's answers. ``take`` returns those for local callers, and sends those for peers."""

    def __init__(self, queue: ProposalQueue, emit: EventSink | None) -> None:
        self._queue = queue
        self._emit = emit
        self._core: RaftState
        self._completed: list[Completed] = []
        self._answered: list[Proposal] = []
        self._replies: dict[str, list[peer_pb2.ForwardReply]] = {}

    def attach(self, core: RaftState) -> None:
        self._core = core

    def take(self) -> list[Completed]:
        """Send the collected answers to peers, and return those for local callers."""
        if self._replies:
            core = self._core
            replies, self._replies = self._replies, {}
            for origin, batch in replies.items():
                core.sender.send(origin, core.envelope.forward_replies(core.term, batch))
        if self._answered:
            self._queue.release(self._answered)
            self._answered.clear()
        completed, self._completed = self._completed, []
        return completed

    def answer(
        self,
        proposal: Proposal,
        result: log_pb2.OpResult | None,
        error: HoldfastError | None,
        index: int,
        stored_s: float = 0.0,
    ) -> None:
        """Answer a request.

        Args:
            stored_s: the seconds from appending the operation to applying it.
        """
        self._answered.append(proposal)
        if proposal.origin is None:
            self._completed.append(Completed(proposal.token, result, error, index))
        else:
            self.reply(proposal.origin, proposal.request_id, result, error, index, stored_s)

    def reply(
        self,
        origin: str,
        request_id: int,
        result: log_pb2.OpResult | None,
        error: HoldfastError | None,
        index: int,
        stored_s: float = 0.0,
    ) -> None:
        """Collect the reply to a peer's request, without touching the proposal queue."""
        self._replies.setdefault(origin, []).append(forward_reply(request_id, result, error, index, stored_s))

    def fail(self, proposal: Proposal, error: HoldfastError) -> None:
        if self._emit is not None:
            self._emit(events.ProposalRejected(error.reason))
        self.answer(proposal, None, error, 0)

    def unknown(
        self, waiting: WaitingEntry, why: str = "leadership moved before the outcome was known"
    ) -> None:
        """Fail an entry's proposals with an unknown outcome: another leader may still commit the entry."""
        for proposal in waiting.proposals:
            if proposal is not None:
                self.fail(proposal, OutcomeUnknownError(why))

    def fail_read(self, read: Read, error: HoldfastError) -> None:
        if read.origin is None:
            self._completed.append(Completed(read.token, None, error, 0))
        else:
            core = self._core
            core.sender.send(
                read.origin, core.envelope.read_index_reply(core.term, read.request_id, 0, error)
            )

    def read_done(self, read: Read, index: int) -> None:
        """Complete a local read barrier, because the store shows all entries up to ``index``."""
        self._completed.append(Completed(read.token, None, None, index))

    def no_leader(self) -> NoLeaderError:
        leader = self._core.leader_id
        if leader is None or leader == self._core.node_id:
            return NoLeaderError("no leader is known; nothing was done")
        return NoLeaderError(f"the leader is {leader}; nothing was done", metadata={"leader": leader})
