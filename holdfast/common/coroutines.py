"""Marks a function as asynchronous for the frameworks that would otherwise call it in a thread."""

from __future__ import annotations

import asyncio
import inspect
import sys
from collections.abc import Callable
from typing import Any, TypeVar

_F = TypeVar("_F", bound=Callable[..., Any])


def mark_coroutine_function(function: _F) -> _F:
    """Make ``iscoroutinefunction`` accept a plain function that returns an awaitable."""
    if sys.version_info >= (3, 12):
        inspect.markcoroutinefunction(function)
    else:
        # Python 3.11 has only asyncio's marker, which Starlette and Django honour there.
        vars(function)["_is_coroutine"] = vars(asyncio.coroutines)["_is_coroutine"]
    return function
