"""Holds operations that wait to be appended, and appended ones that wait for their results."""

from __future__ import annotations

import threading
from collections import deque
from collections.abc import Iterable, Iterator
from dataclasses import dataclass

from holdfast.cluster.commands import is_publish
from holdfast.errors import OverloadedError

#: The bytes that an entry needs on disk beyond its operations, for a partly filled page and tree pages.
ENTRY_OVERHEAD = 16 * 1024


@dataclass(slots=True)
class Proposal:
    """Holds one proposed operation.

    Attributes:
        origin: the peer that forwarded it, or None for a local caller.
        term: if not 0, only this node may append the operation, and only as the leader of this term.
    """

    op: bytes
    token: object
    deadline: float
    queued_at: float
    origin: str | None = None
    request_id: int = 0
    term: int = 0

    @property
    def may_wait(self) -> bool:
        """Tell whether the proposal may wait for another leader, or be forwarded to one."""
        return self.origin is None and not self.term


class ProposalQueue:
    """Queues proposals in order. Any thread may add them, and the engine's thread takes them.

    The bounds cover all unanswered proposals, even those already appended or forwarded. Operations other
    than publishes may exceed the bounds by an eighth, so that acks, members, transactions and topic changes
    keep working when publishes fill the queue.
    """

    def __init__(self, max_count: int, max_bytes: int) -> None:
        self._max_count = max_count
        self._max_bytes = max_bytes
        self._lock = threading.Lock()
        self._count = 0
        self._bytes = 0
        self.waiting: deque[Proposal] = deque()

    @property
    def outstanding(self) -> int:
        return self._count

    def offer(self, proposal: Proposal) -> None:
        """Add a proposal to the queue.

        Raises:
            OverloadedError: too many operations, or too many bytes, are unanswered.
        """
        size = len(proposal.op)
        most, most_bytes = self._max_count, self._max_bytes
        if (self._count >= most or self._bytes + size > most_bytes) and not is_publish(proposal.op):
            most += most >> 3
            most_bytes += most_bytes >> 3
        with self._lock:
            if self._count >= most or (self._bytes + size > most_bytes and self._count):
                raise OverloadedError(
                    f"{self._count} operations of {self._bytes} bytes are in flight; retry later"
                )
            self._count += 1
            self._bytes += size
        self.waiting.append(proposal)

    def release(self, proposals: Iterable[Proposal]) -> None:
        """Free the capacity that these answered proposals took."""
        count = size = 0
        for proposal in proposals:
            count += 1
            size += len(proposal.op)
        if count:
            with self._lock:
                self._count -= count
                self._bytes -= size


@dataclass(slots=True)
class WaitingEntry:
    """Holds the proposals of one appended entry in order, with None in place of expired ones."""

    term: int
    appended_at: float
    queued_at: float
    size: int
    proposals: list[Proposal | None]


class Waiters:
    """Tracks, by log index, the entries that this node appended and whose outcome is not known yet."""

    def __init__(self) -> None:
        self._by_index: dict[int, WaitingEntry] = {}
        #: After leadership is lost, the time at which the remaining proposals fail with an unknown outcome.
        self.give_up_at: float | None = None

    def __len__(self) -> int:
        return len(self._by_index)

    def add(self, index: int, waiting: WaitingEntry) -> WaitingEntry | None:
        """Register an entry's proposals. Return those of an older term's entry that it replaces, if any."""
        before = self._by_index.get(index)
        self._by_index[index] = waiting
        return before

    def pop(self, index: int) -> WaitingEntry | None:
        return self._by_index.pop(index, None)

    def pop_until(self, index: int) -> list[WaitingEntry]:
        """Remove and return the waiters up to ``index``, whose entries a snapshot has skipped."""
        gone = [at for at in self._by_index if at <= index]
        return [self._by_index.pop(at) for at in gone]

    def pop_all(self) -> list[WaitingEntry]:
        gone = list(self._by_index.values())
        self._by_index.clear()
        return gone

    def waits_below(self, index: int) -> bool:
        """Tell whether something still waits at or below ``index``."""
        return any(at <= index for at in self._by_index)

    def expired(self, now: float) -> Iterator[Proposal]:
        """Remove and yield the proposals whose deadlines have passed."""
        for waiting in self._by_index.values():
            proposals = waiting.proposals
            for at, proposal in enumerate(proposals):
                if proposal is not None and proposal.deadline <= now:
                    proposals[at] = None
                    yield proposal
