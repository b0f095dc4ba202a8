"""Reserves capacity for the next request of a publish stream.

gRPC delivers only whole messages, so a refused request has already cost its transfer and its memory. After a
refusal, the broker therefore asks the client to send the size of each large request first. That reservation
passes the guards in place of the request, and the request then uses the reservation's ticket.

A broker with many streams also asks those that send small requests. They may all have a backlog at the same
moment, for example after a failover, and their first large requests would otherwise arrive together.
"""

from __future__ import annotations

import asyncio
from typing import Literal

from holdfast.cluster.ports import EventSink
from holdfast.common.reservations import LARGE_BYTES
from holdfast.rpc.node.events import ReservationEnded
from holdfast.rpc.runtime.intake import Ticket
from holdfast.v1 import bus_pb2

#: Capacity stays reserved for only this many seconds, so that a stopped client cannot block others for long.
#: A request that arrives later goes through admission like any other request.
HELD_S = 0.1
#: A stream is no longer expected to send large requests after this many small ones in a row.
SMALL_IN_A_ROW = 16


class Reservation:
    """Holds the ticket for the next request of one stream; event loop only.

    A reservation always uses up its quota. Otherwise a caller could occupy capacity free of charge.

    Attributes:
        wanted: the client is asked to reserve, because the broker is overloaded.
    """

    __slots__ = ("_emit", "_held", "_small", "wanted")

    def __init__(self, emit: EventSink | None) -> None:
        self._emit = emit
        self.wanted = False
        self._small = SMALL_IN_A_ROW
        self._held: tuple[bus_pb2.PublishRequest, Ticket, asyncio.TimerHandle] | None = None

    @property
    def expects_small(self) -> bool:
        """Tell whether the stream's recent requests were small, so that a large one would be a surprise."""
        return self._small >= SMALL_IN_A_ROW

    def note_size(self, size: int) -> None:
        """Note the size of a request, or the size that a reservation announces."""
        self._small = self._small + 1 if size < LARGE_BYTES else 0

    def hold(self, reservation: bus_pb2.PublishRequest, ticket: Ticket) -> None:
        """Keep the ticket of an admitted reservation for its request; the capacity lasts ``HELD_S``."""
        expiry = asyncio.get_running_loop().call_later(HELD_S, self._free, ticket, "expired")
        self._held = (reservation, ticket, expiry)

    def take(self, request: bus_pb2.PublishRequest, size: int) -> Ticket | None:
        """Return the ticket if it was reserved for this request and has not expired; else cancel it."""
        if self._held is None:
            return None
        reserved, ticket, expiry = self._held
        self._held = None
        expiry.cancel()
        same_kind = (request.topic, request.priority) == (reserved.topic, reserved.priority)
        if same_kind and size <= reserved.reserve_bytes and ticket.size is not None:
            if self._emit is not None:
                self._emit(ReservationEnded("used"))
            return ticket
        if same_kind and size == reserved.reserve_bytes:
            ticket.refund()  # The reservation has expired, so admission charges the request's quota again.
        self._free(ticket, "cancelled")
        return None

    def cancel(self) -> None:
        """Free the capacity that is reserved, if any."""
        if self._held is not None:
            _, ticket, expiry = self._held
            self._held = None
            expiry.cancel()
            self._free(ticket, "cancelled")

    def _free(self, ticket: Ticket, outcome: Literal["expired", "cancelled"]) -> None:
        if ticket.size is not None and self._emit is not None:
            self._emit(ReservationEnded(outcome))
        ticket.cancel()
