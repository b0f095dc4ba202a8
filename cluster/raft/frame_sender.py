"""Sends frames to peers, either at once or after the turn's flush.

Acks, votes and vote requests depend on a write, so they are held until that write is durable.
"""

from __future__ import annotations

from collections.abc import Sequence

from holdfast.cluster.ports import Transport
from holdfast.cluster.raft.messages import PeerFrame


class FrameSender:
    """Holds frames in order. A success ack replaces the peer's previous one, unless it confirms less."""

    def __init__(self, transport: Transport, *, hold: bool = True) -> None:
        self._transport = transport
        self._hold = hold
        self._held: list[tuple[str, PeerFrame] | None] = []
        #: This maps each node to the position of its last successful ack in ``_held``, and to the index that
        #: the ack confirms.
        self._last_ack: dict[str, tuple[int, int]] = {}

    def send(self, node_id: str, frame: PeerFrame) -> bool:
        """Send a frame now. Return False if the transport dropped it."""
        return self._transport.send(node_id, frame)

    def send_append(self, node_id: str, frame: PeerFrame, commands: Sequence[bytes]) -> bool:
        """Send an append and its separate commands now. Return False if the transport dropped it."""
        return self._transport.send_append(node_id, frame, commands)

    def hold(self, node_id: str, frame: PeerFrame, *, ack: bool = False) -> None:
        """Hold a frame until the flush. ``ack`` marks a success ack, which may replace the previous one."""
        if not self._hold:
            self._transport.send(node_id, frame)
            return
        if ack:
            match = frame.append_reply.match_index
            before = self._last_ack.get(node_id)
            if before is not None and before[1] <= match:
                self._held[before[0]] = None
            self._last_ack[node_id] = (len(self._held), match)
        else:
            # Keep the ack that precedes this frame. If a later ack replaced it, the frame would overtake it.
            self._last_ack.pop(node_id, None)
        self._held.append((node_id, frame))

    def release(self, term: int) -> None:
        """Send the held frames after the flush, dropping those of an earlier term."""
        if not self._held:
            return
        held, self._held = self._held, []
        self._last_ack.clear()
        for item in held:
            if item is not None and item[1].term == term:
                self._transport.send(item[0], item[1])
