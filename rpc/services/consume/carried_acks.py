"""Tracks the acks that a call of ``Receive`` has applied, while the call takes its next records.

The acks and the next lease can then share a log entry. That is safe because the lease goes to *another*
receiver, and so to another member row. The row of the acked records stays as it is until their acks are
durable, so the caller keeps those records if only the lease reaches the log. If only the acks do, the call
fails as after any lease that was not stored. Neither operation depends on the other, or on their order.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence

from holdfast.v1 import bus_pb2

#: A call holds new records for at most this many seconds while it waits for its acks, because the time of
#: their lease is running.
_PATIENCE_S = 1.0

Refusals = asyncio.Future[Sequence[bus_pb2.Refusal]]


class CarriedAcks:
    """Stands for the acks of one whole response, which are applied and perhaps not yet durable.

    Args:
        group: of the acked records; for a named replay, its hidden group.
        refusals: ends when the acks are durable, and fails if their receiver ends.
        settle: sends the same acks as ``Settle`` does, which is safe, and which handles every rare case.
    """

    def __init__(
        self, group: str, refusals: Refusals, settle: Callable[[], Awaitable[bus_pb2.SettleResponse]]
    ) -> None:
        self.group = group
        self._refusals = refusals
        self._settle = settle
        self._response: bus_pb2.SettleResponse | None = None
        # A call that ends early never reads the error. Its caller sends the acks again.
        refusals.add_done_callback(asyncio.Future.exception)

    async def are_stored(self) -> bool:
        """Wait briefly, and tell whether all the acks are durable."""
        refusals = self._refusals
        if not refusals.done():
            await asyncio.wait((refusals,), timeout=_PATIENCE_S)
        return refusals.done() and refusals.exception() is None and not refusals.result()

    async def response(self) -> bus_pb2.SettleResponse:
        """Return the refused tokens, once the other acks are durable.

        Raises:
            HoldfastError: the errors of ``Settle``.
        """
        if self._response is None:
            self._response = bus_pb2.SettleResponse() if await self.are_stored() else await self._settle()
        return self._response
