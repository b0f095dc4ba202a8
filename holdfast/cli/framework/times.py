"""Passes options to the parsers of ``holdfast.text``, and reports their errors as usage errors."""

from __future__ import annotations

import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import TYPE_CHECKING, Literal

import typer

import holdfast
from holdfast.errors import InvalidArgumentError
from holdfast.text import durations, positions
from holdfast.text.time_text import moment

if TYPE_CHECKING:
    from holdfast import Cut

_MIN_SECONDS = 0.1


@dataclass(frozen=True, slots=True)
class At:
    """Names where reading starts or ends. ``number`` is an offset or microseconds since the epoch."""

    kind: Literal["earliest", "latest", "offset", "time", "cut"]
    number: int = 0
    cut: Cut | None = None

    def for_client(self) -> datetime | int | Cut | Literal["earliest", "latest"]:
        """Return the position in the form that the client takes."""
        if self.kind == "time":
            return moment(self.number)
        if self.kind == "cut":
            assert self.cut is not None
            return self.cut
        return self.number if self.kind == "offset" else self.kind


@contextmanager
def parsing(option: str | None) -> Iterator[None]:
    """Turn a parser's error into ``typer.BadParameter``. Without an option's name, Typer adds it."""
    hint = option and f"'{option}'"
    try:
        yield
    except (ValueError, InvalidArgumentError) as error:
        raise typer.BadParameter(f"{error}.", param_hint=hint) from None
    except OverflowError:
        raise typer.BadParameter("it is too long.", param_hint=hint) from None


def parse_position(text: str, option: str) -> At:
    """Parse ``earliest``, ``latest``, an offset, a cut or a time."""
    with parsing(option):
        kind, number = positions.parse_position(text, time.time_ns() // 1000)
        return At(kind, number, holdfast.Cut.parse(text.strip()) if kind == "cut" else None)


def parse_moment(text: str, option: str) -> int:
    """Return the microseconds since the epoch of a time, or of a relative time such as ``15m`` (ago)."""
    with parsing(option):
        return positions.parse_moment(text, time.time_ns() // 1000)


def parse_duration(text: str, option: str, *, minimum: str = "0s") -> timedelta:
    """Parse a duration such as ``3d``."""
    with parsing(option):
        microseconds = durations.parse_duration_us(text)
        if microseconds < durations.parse_duration_us(minimum):
            raise ValueError(f"the minimum is {minimum}")
        return timedelta(microseconds=microseconds)


def parse_seconds(text: str | float) -> float:
    """Return the seconds of a timeout: a duration such as ``2m``, or a plain number of seconds."""
    with parsing(None):
        seconds = durations.parse_seconds(str(text))
    if not seconds >= _MIN_SECONDS:
        raise typer.BadParameter("the minimum is 100ms.")
    return seconds
