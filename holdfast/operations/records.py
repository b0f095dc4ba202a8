"""Reads a single record, and the errors with which groups have failed on it."""

from __future__ import annotations

from contextlib import aclosing

import msgspec

from holdfast import Client, FoundRecord, Record, RecordInGroup
from holdfast.errors import HoldfastError
from holdfast.headers import DEAD_ERRORS
from holdfast.text.places import format_place


class UnknownRecordError(HoldfastError):
    """Reports a place at which a topic has no record."""

    reason = "UNKNOWN_RECORD"
    code = "NOT_FOUND"


async def read_one(
    bus: Client, topic: str, partition: int, offset: int, timeout: float | None = None
) -> Record:
    """Return one record.

    Raises:
        UnknownRecordError: it was never there, or has been removed.
    """
    parts = (await bus.topic(topic, timeout=timeout)).partition_info
    if any(it.partition == partition and it.start_offset <= offset < it.end_offset for it in parts):
        records = bus.replay(topic, start=offset, end=offset + 1, partitions=[partition], timeout=timeout)
        async with aclosing(records):
            async for record in records:
                return record
    raise UnknownRecordError(
        f"there is no record {format_place(topic, partition, offset)}; "
        "retention, compaction or an erase may have removed it"
    )


async def last_errors(bus: Client, found: FoundRecord, timeout: float | None = None) -> dict[str, str]:
    """Return the last error of each group in which a record waits after a failure, or has a dead letter."""
    errors = {each.group: await _last_error(bus, each, timeout) for each in found.groups}
    return {group: error for group, error in errors.items() if error}


async def _last_error(bus: Client, outcome: RecordInGroup, timeout: float | None) -> str:
    if outcome.retry is not None and outcome.retry.errors:
        return outcome.retry.errors[-1][1]
    if outcome.dead_letter is None or outcome.filter_error:
        return ""
    # The list of dead letters omits a redriven one, whereas its topic still has it.
    try:
        letter = await read_one(bus, *outcome.dead_letter, timeout)
        stored = [value for name, value in letter.headers if name == DEAD_ERRORS] or [b"[]"]
        errors = msgspec.json.decode(stored[-1], type=list[tuple[int, str]])
    except (HoldfastError, msgspec.DecodeError, UnicodeDecodeError) as error:
        return f"the error cannot be read: {error}"
    return errors[-1][1] if errors else ""
