"""Logs the DNS lookups that keep a running client from its brokers."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable

from holdfast.client.transport.endpoint import Endpoint
from holdfast.common.name_check import NameCheck

logger = logging.getLogger(__name__)

#: Most connections are made within this time, and so need no check.
_CONNECT_SECONDS = 1.0
#: A lookup counts as failed after this time.
_ANSWER_SECONDS = 2.0
#: The pause after a failure limits the threads that hang in lookups.
_PAUSE_SECONDS = 60.0


async def warn_of_failed_lookups(
    needs_broker: asyncio.Event, endpoints: Callable[[], list[Endpoint]]
) -> None:
    """Look up the brokers that the client cannot connect to, whenever ``needs_broker`` is set."""
    failure = ""
    while True:
        await needs_broker.wait()
        await asyncio.sleep(_CONNECT_SECONDS)
        needs_broker.clear()
        names = NameCheck(each.address for each in endpoints() if each.connected and not each.reached)
        names.start()
        await asyncio.sleep(_ANSWER_SECONDS)
        known, failure = failure, names.failure()
        if failure:
            if failure != known:
                logger.warning("the client cannot connect to a broker, and %s", failure)
            await asyncio.sleep(_PAUSE_SECONDS)
