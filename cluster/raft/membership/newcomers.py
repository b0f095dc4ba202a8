"""Keeps a member's place for the process that has it, so that a copy of its disk cannot displace it.

A copy has the member's name, data directory and certificate, and may have started more often. So the only
evidence is that the original still answers. No refusal here is final: the newcomer dials again, and is
admitted once the original is gone.
"""

from __future__ import annotations

from holdfast.cluster import events
from holdfast.cluster.ports import IN_USE, Refusal
from holdfast.cluster.raft.followers import Follower
from holdfast.cluster.raft.membership.roster import Roster
from holdfast.cluster.raft.state import RaftState
from holdfast.v1 import peer_pb2

#: A connected peer has this many seconds to answer a query. After that, a newcomer can take its place.
_ANSWER_WITHIN = 5.0
#: A running broker reconnects within this many seconds after its link broke, or after this node started.
_RECONNECT_WITHIN = 3.0
#: A refused copy of a broker is reported for this many seconds after its last handshake. That is longer than
#: the 4 to 7 s after which existing releases dial again.
_REPORT_FOR = 15.0


class Newcomers:
    """Judges a process that claims a peer's name and is not the one that this node knows."""

    def __init__(self, core: RaftState, roster: Roster) -> None:
        self._core = core
        self._roster = roster
        self._started_at = core.clock.monotonic()
        #: This maps each copied broker to the copy's address and the time of its last handshake. The dict is
        #: replaced, never changed, because other threads read it.
        self._copies: dict[str, tuple[str, float]] = {}

    def refused_copies(self) -> tuple[tuple[str, str], ...]:
        """Return the name and the address of each copy that was refused lately; from any thread."""
        since = self._core.clock.monotonic() - _REPORT_FOR
        return tuple((name, address) for name, (address, at) in self._copies.items() if at > since)

    def refusal(self, hello: peer_pb2.Hello, boot_id: int) -> Refusal | None:
        """Return the reason to make a newcomer wait, or None if the place is free for it."""
        name, now = hello.node_id, self._core.clock.monotonic()
        holder = self._core.followers.get(name)
        if holder is None or holder.hello_boot_id == boot_id:
            return None
        is_kept = self._answers if self._ask(holder) else self.may_return
        if not is_kept(holder, hello, now):
            self._copies = {other: copy for other, copy in self._copies.items() if other != name}
            return None
        return Refusal(
            IN_USE,
            f"a new process of {name}, at {hello.peer_address or 'an unknown address'}, waits until the "
            "former one is gone. If the former one still runs, the new one is a copy: stop the copy. "
            "`holdfast recover` turns its data directory into a separate cluster",
        )

    def _ask(self, holder: Follower) -> bool:
        """Ask a peer for a sign of life, and tell whether its link is open."""
        core = self._core
        # Every release answers this query, and neither the query nor its answer changes anything.
        query = core.envelope.join_query(0, nonce=0)
        return holder.connected and (
            core.transport.send(holder.node_id, query) or core.transport.backlog(holder.node_id) > 0
        )

    def _answers(self, holder: Follower, hello: peer_pb2.Hello, now: float) -> bool:
        """Tell whether a connected peer keeps its link, and disconnect it if its answer is overdue.

        An open link proves nothing, because a frozen process or a proxy keeps it open.
        """
        core = self._core
        if not holder.owes_answer:
            # Report a copy only if the peer has answered a query since the newcomer's earlier handshake. That
            # proves that two processes run at once.
            if now - holder.asked_at < _REPORT_FOR:
                self._copies = {**self._copies, holder.node_id: (hello.peer_address, now)}
                if core.emit is not None:
                    core.emit(events.FrameDropped(holder.node_id, "copy"))
            holder.asked_at, holder.owes_answer = now, True
        elif now - holder.asked_at >= _ANSWER_WITHIN:
            core.transport.disconnect(holder.node_id, "it does not answer, and another process has its name")
            return False
        return True

    def may_return(self, holder: Follower, hello: peer_pb2.Hello, now: float) -> bool:
        """Tell whether a member may be about to connect from its known address, ahead of the newcomer."""
        if holder.member is None or not holder.member.peer:
            return False
        named = self._roster.moves.named.get(holder.node_id, holder.member)
        if hello.peer_address in ("", holder.hello.peer_address, holder.member.peer, named.peer):
            return False
        # If ``connected`` is still true here, the link has only just broken, so the peer may reconnect too.
        return holder.connected or now - max(holder.disconnected_at, self._started_at) < _RECONNECT_WITHIN
