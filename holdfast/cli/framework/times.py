"""Times and positions as people write them."""

from __future__ import annotations

import time
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import TYPE_CHECKING, Literal

import typer

from holdfast.errors import InvalidArgumentError
from holdfast.text.durations import parse_duration_us, relative_us
from holdfast.text.time_text import parse_time

if TYPE_CHECKING:
    from holdfast.client.model.cut import Cut

_MIN_SECONDS = 0.1


@dataclass(frozen=True, slots=True)
class At:
    """A place to read from or to: ``number`` is an offset or microseconds since the epoch."""

    kind: Literal["earliest", "latest", "offset", "time", "cut"]
    number: int = 0
    cut: Cut | None = None


def parse_position(text: str, option: str) -> At:
    """``earliest``, ``latest``, an offset, a cut, a time, or how long ago (``-15m``).

    Raises:
        typer.BadParameter: it is none of these.
    """
    text = text.strip()
    if text in ("earliest", "latest"):
        return At("earliest" if text == "earliest" else "latest")
    if text.isascii() and text.isdigit():
        return At("offset", int(text))
    if text.lower().startswith("cut:"):
        from holdfast.client.model.cut import Cut

        try:
            return At("cut", cut=Cut.parse(text))
        except InvalidArgumentError as error:
            raise typer.BadParameter(f"{error.message}.", param_hint=f"'{option}'") from None
    try:
        return At("time", parse_moment(text, option))
    except typer.BadParameter:
        raise typer.BadParameter(
            f"{text!r} is not 'earliest', 'latest', an offset, a time like 2013-07-04T12:00:00Z, "
            "a relative time like 15m, or a cut.",
            param_hint=f"'{option}'",
        ) from None


def parse_moment(text: str, option: str) -> int:
    """Return the microseconds since the epoch of a time, or of a relative time such as ``15m`` (ago).

    Raises:
        typer.BadParameter: the text is neither.
    """
    if (distance := relative_us(text)) is not None:
        return time.time_ns() // 1000 + distance
    try:
        return parse_time(text)
    except ValueError as error:
        raise typer.BadParameter(
            f"{error}; a relative time like 15m works too.", param_hint=f"'{option}'"
        ) from None


def parse_seconds(text: str | float) -> float:
    """Return the seconds of a duration such as ``2m``, or of a plain number of seconds.

    Raises:
        typer.BadParameter: the text is neither, or is less than 100ms.
    """
    try:
        seconds = float(text)
    except ValueError:
        try:
            seconds = parse_duration_us(str(text)) / 1e6
        except (ValueError, OverflowError) as error:
            raise typer.BadParameter(f"{error}.") from None
    if not seconds >= _MIN_SECONDS:
        raise typer.BadParameter("the minimum is 100ms.")
    return seconds


def format_time(time_us: int) -> str:
    """ISO 8601 in UTC, with as many decimals as it needs; times beyond year 9999 stay numbers."""
    try:
        moment = datetime.fromtimestamp(time_us // 1_000_000, UTC)
    except (OverflowError, ValueError, OSError):
        return f"{time_us}us"
    text = moment.strftime("%Y-%m-%dT%H:%M:%S")
    micros = time_us % 1_000_000
    if micros:
        text += f".{micros:06d}".rstrip("0")
    return text + "Z"
