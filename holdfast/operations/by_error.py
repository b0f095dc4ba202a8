"""Gathers failed records by their last error, and acts on all records of one error."""

from __future__ import annotations

import asyncio
import re
from collections.abc import Sequence
from typing import Literal

from holdfast import Client, DeadLetter, Resolved, RetryingRecord
from holdfast.errors import AlreadySettledError

Action = Literal["retry", "dead-letter", "discard"]

_AT_ONCE = 32
#: Quoted texts and words with digits differ from record to record. A status code tells errors apart.
_DETAILS = re.compile(r"""((?:HTTP|status|answered|Errno) \d+)|'[^']*'|"[^"]*"|[\w-]*\d[\w-]*""")


def last_error(record: RetryingRecord | DeadLetter) -> str:
    """Return the first line of a record's last error."""
    return record.errors[-1][1].partition("\n")[0].strip() if record.errors else ""


def pattern_of(error: str) -> str:
    """Replace the details of an error with ``#``."""
    return _DETAILS.sub(lambda found: found[1] or "#", error)


def with_error(records: Sequence[RetryingRecord], error: str) -> list[RetryingRecord]:
    """Select the records whose last error has this text, this pattern or this class."""
    pairs = zip(records, map(last_error, records), strict=True)
    return [record for record, text in pairs if error in (text, pattern_of(text), text.partition(":")[0])]


async def resolve_all(
    bus: Client,
    group: str,
    action: Action,
    records: Sequence[RetryingRecord],
    replay: str | None = None,
    timeout: float | None = None,
) -> list[Resolved]:
    """Act on records, and return a result for each one that the group had not settled meanwhile."""
    act = {"retry": bus.retry_record, "dead-letter": bus.dead_letter_record, "discard": bus.discard_record}
    done: list[Resolved] = []
    for at in range(0, len(records), _AT_ONCE):
        calls = [act[action](group, it, replay=replay, timeout=timeout) for it in records[at : at + _AT_ONCE]]
        for result in await asyncio.gather(*calls, return_exceptions=True):
            if isinstance(result, Resolved):
                done.append(result)
            elif not isinstance(result, AlreadySettledError):
                raise result
    return done
