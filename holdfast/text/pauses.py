"""Describes a group's pause in the same way for the client, the commands and the console."""

from __future__ import annotations

from collections.abc import Sequence
from datetime import datetime

from holdfast.text.sizes import counted
from holdfast.text.time_text import epoch_us, format_time

#: Without a timeout, a wait for running calls may take this long, which outlasts a silent worker.
WAIT_SECONDS = 300.0


def paused_since(paused_at: datetime) -> str:
    """Return the words "paused since" with a time."""
    return f"paused since {format_time(epoch_us(paused_at.replace(microsecond=0)))}"


def in_flight_in_words(records: int | None) -> str:
    """Say how many records workers hold. None means that the leader cannot tell yet."""
    if records is None:
        return "records may still be in flight"
    if records == 0:
        return "no record is in flight"
    return f"{counted(records, 'record')} {'is' if records == 1 else 'are'} still in flight"


def silence_in_words(members: Sequence[str]) -> str:
    """Say that these members have fallen silent."""
    names = ", ".join(map(repr, members))
    subject = f"worker {names} has" if len(members) == 1 else f"workers {names} have"
    return f"{subject} fallen silent, and may still be handling records"
