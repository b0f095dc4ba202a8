"""Ends tasks so that they keep none of gRPC's calls alive, and logs those that crash."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Sequence
from typing import Any

logger = logging.getLogger("holdfast.client")


def log_crash(task: asyncio.Task[Any]) -> None:
    """Log the exception of a finished background task, whose result nobody reads."""
    if not task.cancelled() and (failure := task.exception()) is not None:
        logger.error("a background task of the client stopped unexpectedly", exc_info=failure)


async def cancel(tasks: Sequence[asyncio.Task[Any]]) -> None:
    """Cancel tasks, and wait for their end."""
    for task in tasks:
        task.cancel()
    await settle(tasks)


async def settle(tasks: Sequence[asyncio.Task[Any]]) -> None:
    """Wait until cancelled tasks have ended, and ignore their results."""
    await asyncio.gather(*tasks, return_exceptions=True)
    for task in tasks:
        try:
            task.result()
        except BaseException as error:  # noqa: BLE001  (the error is already reported, or irrelevant)
            # The traceback would keep gRPC's calls alive until the next garbage collection. gRPC would then
            # outlive its last client, and a fork of this process would inherit it.
            error.__traceback__ = None


def retrieve_exception(future: asyncio.Future[Any]) -> None:
    """Retrieve an exception that callers receive in another way, so that asyncio does not log it."""
    if not future.cancelled():
        future.exception()
