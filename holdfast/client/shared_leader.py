"""One search for the leader for all subscriptions of a client."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from functools import partial
from typing import Any

from holdfast.client.endpoint import Endpoint
from holdfast.errors import ClosedError, HoldfastError


class SharedLeader:
    """Spares brokers a round of status calls for each subscription that begins, or begins again.

    Args:
        search: finds the leader within so many seconds.
        term: gives the highest term that a broker has named.
    """

    def __init__(
        self, search: Callable[[float], Coroutine[Any, Any, Endpoint]], term: Callable[[], int]
    ) -> None:
        self._search = search
        self._term = term
        self._searches: dict[float, asyncio.Task[Endpoint | HoldfastError]] = {}
        self._serving: tuple[Endpoint, int] | None = None

    @property
    def searches(self) -> list[asyncio.Task[Endpoint | HoldfastError]]:
        """List the searches under way, for the client to end them."""
        return list(self._searches.values())

    async def find(self, timeout: float) -> Endpoint:
        """Return the leader that serves other subscriptions, or else the result of a search.

        Raises:
            HoldfastError: what the search has raised.
        """
        if self._serving is not None and self._serving[1] == self._term():
            return self._serving[0]
        search = self._searches.get(timeout)
        if search is None:
            search = self._searches[timeout] = asyncio.create_task(self._outcome(timeout))
            search.add_done_callback(partial(self._searches.pop, timeout))
        await asyncio.wait([search])  # it goes on for the others when this caller is cancelled
        if search.cancelled():
            raise ClosedError("the client has been closed")
        found = search.result()
        if isinstance(found, HoldfastError):
            raise found.copy()
        return found

    def serves(self, endpoint: Endpoint, term: int) -> None:
        """Note that a stream to this broker is open. A follower that passes it on is not kept."""
        if endpoint.leads:
            self._serving = endpoint, term

    def forget(self) -> None:
        """Note that a subscription's stream has ended: its leader may be gone, or go unnoticed."""
        self._serving = None

    async def _outcome(self, timeout: float) -> Endpoint | HoldfastError:
        try:
            return await self._search(timeout)
        except HoldfastError as error:
            return error.copy()  # which keeps no call alive; nobody may wait for it any more
