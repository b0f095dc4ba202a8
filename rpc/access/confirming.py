"""Asks the leader once on behalf of all callers who are about to be refused."""

from __future__ import annotations

import asyncio

from holdfast.errors import HoldfastError
from holdfast.rpc.node.bridge import EngineBridge

#: The leader has this many seconds to answer.
_TIMEOUT_S = 5.0
#: Callers that arrive within this many seconds share one request to the leader. So a caller that keeps
#: retrying costs the leader at most a hundred requests a second.
_GATHER_S = 0.01


class Confirmation:
    """Finds out whether this node knows all grants and tokens; event loop only."""

    def __init__(self, bridge: EngineBridge) -> None:
        self._bridge = bridge
        #: New callers join this request, which has not been sent yet.
        self._next: asyncio.Task[HoldfastError | None] | None = None

    async def wait(self) -> None:
        """Return when this node knows what was acknowledged before the call.

        Raises:
            HoldfastError: no leader has confirmed it.
        """
        if self._next is None:
            self._next = asyncio.create_task(self._ask())
        if (error := await asyncio.shield(self._next)) is not None:
            raise error.copy()

    async def _ask(self) -> HoldfastError | None:
        await asyncio.sleep(_GATHER_S)
        self._next = None
        try:
            await self._bridge.barrier(_TIMEOUT_S)
        except HoldfastError as error:
            # If all callers have left, asyncio would log a raised error with its traceback.
            return error
        return None
