"""Awaits a unary call of grpcio, so that a cancellation leaks no memory.

grpcio (seen in 1.85) frees a call's native buffers only if the call's internal task runs to its end; see its
``execute_batch``. The public ``cancel`` cancels that task, and every search for the leader cancels calls.
"""

from __future__ import annotations

import asyncio
from typing import Any

#: The longest wait for a cancelled call. gRPC ends it at once, unless its request is stuck in a full socket.
_END_SECONDS = 0.05


async def response_of(call: Any) -> Any:
    """Return the response of a call. If the caller is cancelled, cancel the call but let its task end."""
    # Both attributes are private, so a call that lacks them is awaited as usual.
    task, cancel = getattr(call, "_call_response", None), getattr(call, "_cancel", None)
    if task is not None and cancel is not None:
        try:
            await asyncio.wait([task])
        except asyncio.CancelledError:
            cancel("the client has cancelled the call")
            try:
                await asyncio.wait([task], timeout=_END_SECONDS)
            finally:
                task.cancel()
            raise
    return await call
