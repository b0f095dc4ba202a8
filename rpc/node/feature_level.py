"""Waits for feature level 3, which a new cluster reaches a moment after its start."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable

from holdfast.cluster.configuration import applied_level
from holdfast.cluster.results import LevelStatus
from holdfast.cluster.state.access_view import SINCE_LEVEL
from holdfast.storage.port import Store

#: How long a new cluster may take to reach its feature level, and between two looks, seconds. No upgrade is
#: waited for more than once.
_RISES_S = 5.0
_LOOK_S = 0.05


class FeatureLevel:
    """Tells whether the cluster keeps grants, quotas, priorities and the other rows of level 3.

    Args:
        status: how the level stands, as this node sees it.
        confirm: returns when the store shows all that was acknowledged before.
    """

    def __init__(
        self, store: Store, status: Callable[[], LevelStatus], confirm: Callable[[], Awaitable[object]]
    ) -> None:
        self._store = store
        self._status = status
        self._confirm = confirm
        #: Until when it is waited for, by the event loop's clock; the first caller sets it. Whoever calls
        #: again because of its own deadline does not begin anew.
        self._end: float | None = None
        #: It was waited for in vain: an upgrade is under way, and that may take days.
        self._upgrades = False

    @property
    def reached(self) -> bool:
        with self._store.read() as reader:
            return applied_level(reader) >= SINCE_LEVEL

    async def wait(self) -> None:
        """Return when it is reached, or will not be soon: a new cluster does once all have started.

        Raises:
            HoldfastError: no leader has confirmed that it is not reached.
        """
        loop = asyncio.get_running_loop()
        while not self.reached and not self._upgrades:
            if self._end is None:
                self._end = loop.time() + _RISES_S
            # Who blocks the level may just be starting.
            self._upgrades = self._status().rises_at_us > 0 or loop.time() >= self._end
            if not self._upgrades:
                await asyncio.sleep(_LOOK_S)
        if not self.reached:
            # A broker that has just started may be behind the others.
            await self._confirm()
