"""Runs plain code with a connection of either kind of engine, without blocking the event loop."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import TypeVar

from sqlalchemy import Connection, Engine
from sqlalchemy.ext.asyncio import AsyncEngine

_T = TypeVar("_T")


async def in_transaction(engine: Engine | AsyncEngine, work: Callable[[Connection], _T]) -> _T:
    """Call a function in a new transaction, and commit."""

    def in_thread(plain: Engine) -> _T:
        with plain.begin() as connection:
            return work(connection)

    if isinstance(engine, Engine):
        return await asyncio.to_thread(in_thread, engine)
    async with engine.begin() as connection:
        return await connection.run_sync(work)
