"""Tells which extra to install when an adapter's library is missing."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager


class MissingExtraError(ModuleNotFoundError):
    """Reports a missing library, with the command that installs it."""


@contextmanager
def needs_extra(extra: str) -> Iterator[None]:
    """Add the command that installs ``extra`` to the error of a failed import."""
    try:
        yield
    except ModuleNotFoundError as error:
        raise MissingExtraError(
            f"{error}; in Holdfast's source folder, run: pip install '.[{extra}]'", name=error.name
        ) from error
