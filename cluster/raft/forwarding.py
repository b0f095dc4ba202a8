"""Forwards a follower's operations to the leader, and handles the replies."""

from __future__ import annotations

from bisect import insort

from google.protobuf.message import DecodeError

from holdfast.cluster.raft.answers import TOO_LATE, UNKNOWN_BY_NOW, Answers
from holdfast.cluster.raft.messages import error_from_proto
from holdfast.cluster.raft.proposals import Proposal, ProposalQueue
from holdfast.cluster.raft.queue_times import QueueClock
from holdfast.cluster.raft.settings import EngineSettings
from holdfast.cluster.raft.state import RaftState
from holdfast.errors import DeadlineExceededError, NoLeaderError, OutcomeUnknownError
from holdfast.v1 import log_pb2, peer_pb2

#: The seconds to wait before the same leader is asked again.
ASK_AGAIN = 0.005
#: A replaced leader gets this many seconds to answer. After a hand-over it can still report exact outcomes.
_LAST_ANSWERS = 0.5


class Forwarding:
    """Tracks forwarded operations. Ids start at random, so replies to an earlier run match nothing."""

    def __init__(
        self, settings: EngineSettings, queue: ProposalQueue, answers: Answers, clock: QueueClock
    ) -> None:
        self._queue_clock = clock
        self._settings = settings
        self._queue = queue
        self._answers = answers
        self._core: RaftState
        self._forwarded: dict[int, tuple[Proposal, str]] = {}
        self._next_id = 0
        #: This maps each leader that was sent operations to the last time when this node knew of no other.
        self._led_at: dict[str, float] = {}
        #: Nothing is sent to the leader before this monotonic time.
        self.blocked_until = 0.0

    def attach(self, core: RaftState) -> None:
        self._core = core
        self._next_id = core.rng.getrandbits(62)

    def new_id(self) -> int:
        self._next_id += 1
        return self._next_id

    def forward(self, leader: str, now: float) -> None:
        """Send the waiting proposals to the leader."""
        core = self._core
        self._led_at[leader] = now
        waiting = self._queue.waiting
        while waiting:
            batch = self._next_batch(now)
            if not batch:
                break
            requests = [(self.new_id(), proposal.op) for proposal in batch]
            if not core.sender.send(leader, core.envelope.forward(core.term, requests)):
                # The frame was not sent, so it is safe to retry when the link has room.
                waiting.extendleft(reversed(batch))
                self.blocked_until = now + ASK_AGAIN
                break
            for (request_id, _), proposal in zip(requests, batch, strict=True):
                self._forwarded[request_id] = (proposal, leader)

    def _next_batch(self, now: float) -> list[Proposal]:
        """Take the local proposals for one frame, and fail those that cannot be forwarded."""
        waiting = self._queue.waiting
        batch: list[Proposal] = []
        size = 0
        while waiting and len(batch) < self._settings.entry_ops and size < self._settings.entry_bytes:
            proposal = waiting.popleft()
            if not proposal.may_wait:
                self._answers.fail(proposal, self._answers.no_leader())
            elif proposal.deadline <= now:
                self._answers.fail(proposal, DeadlineExceededError(TOO_LATE))
            else:
                batch.append(proposal)
                size += len(proposal.op)
        return batch

    def on_reply(self, reply: peer_pb2.ForwardReply, now: float) -> None:
        item = self._forwarded.pop(reply.id, None)
        if item is None:
            return  # The proposal has already failed, for example at its deadline.
        answer = self._answers.answer
        proposal = item[0]
        if not reply.HasField("error"):
            self._queue_clock.passed_on(now - proposal.queued_at - reply.stored_us / 1_000_000, now)
            try:
                result = log_pb2.OpResult.FromString(reply.result)
            except DecodeError:
                answer(proposal, None, OutcomeUnknownError("the leader's answer does not parse"), 0)
                return
            answer(proposal, result, None, reply.index)
        elif (
            reply.error.reason == NoLeaderError.reason
            and now < proposal.queued_at + self._settings.leader_wait
        ):
            # The peer no longer leads and did nothing, so queue the proposal again in its original order.
            insort(self._queue.waiting, proposal, key=lambda each: each.queued_at)
            self.blocked_until = now + ASK_AGAIN
        else:
            answer(proposal, None, error_from_proto(reply.error), 0)

    def take_replaced(self, now: float) -> list[str]:
        """Return the former leaders whose answers are no longer awaited, each once."""
        self._led_at |= {each: now for each in self._led_at if self._core.leader_id in (None, each)}
        replaced = [each for each, at in self._led_at.items() if now - at >= _LAST_ANSWERS]
        for each in replaced:
            del self._led_at[each]
        return replaced

    def link_lost(self, node_id: str) -> None:
        gone = [key for key, (_, leader) in self._forwarded.items() if leader == node_id]
        for key in gone:
            proposal, _ = self._forwarded.pop(key)
            self._answers.fail(
                proposal,
                OutcomeUnknownError("the leader was lost or replaced before the outcome was known"),
            )

    def sweep(self, now: float) -> None:
        """Fail the forwarded proposals whose deadlines have passed."""
        late = [key for key, (proposal, _) in self._forwarded.items() if proposal.deadline <= now]
        for key in late:
            proposal, _ = self._forwarded.pop(key)
            self._answers.fail(proposal, DeadlineExceededError(UNKNOWN_BY_NOW))
