"""Applies the options ``where`` and ``skip_redriven`` of a replay in the client."""

from __future__ import annotations

import logging
from collections.abc import Sequence
from fnmatch import fnmatchcase
from itertools import repeat

from holdfast.client.model.types import Batch
from holdfast.conditions import Condition, EvaluationError, Subject
from holdfast.conditions.pacer import loop_pacer
from holdfast.redrives import is_copy, is_repeated_as_letter

logger = logging.getLogger(__name__)


class ReplayFilter:
    """Keeps the records of batches that match a condition, and logs those on which the condition fails."""

    def __init__(self, where: str | Condition) -> None:
        self._condition = where if isinstance(where, Condition) else Condition(where)
        self._errors = 0

    async def apply(self, batch: Batch) -> Batch:
        """Return the matching records of a batch, which may be none."""
        kept, pacer = [], loop_pacer()
        # Only the columns that the condition names are decoded.
        named, count = self._condition.variables, len(batch)
        subjects = map(
            Subject,
            repeat(batch.topic, count),
            batch.keys if "key" in named else repeat(None),
            batch.values if "json" in named else repeat(b""),
            batch.headers if "headers" in named else repeat(()),
            batch.timestamps_us if "timestamp" in named else repeat(0),
        )
        for at, subject in enumerate(subjects):
            try:
                if await pacer.test(self._condition, subject):
                    kept.append(at)
            except EvaluationError as error:
                self._errors += 1
                if self._errors == 1:
                    message = "the replay skips %s[%d]@%d, because its condition failed: %s"
                    logger.warning(message, batch.topic, batch.partition, batch.offsets[at], error)
        return batch.select(kept)

    def close(self) -> None:
        """Log the number of errors, of which only the first was logged so far."""
        if self._errors > 1:
            logger.warning("the replay skipped %d records on which its condition failed", self._errors)


def without_redriven(batch: Batch, topics: str | Sequence[str]) -> Batch:
    """Return a batch without copies, and without the dead letters that repeat records of the replay.

    Args:
        topics: the names and patterns that the replay reads.
    """
    named = [topics] if isinstance(topics, str) else topics

    def reads(topic: str) -> bool:
        return any(fnmatchcase(topic, each) for each in named)

    kept = [
        at
        for at, headers in enumerate(batch.headers)
        if not (headers and (is_copy(headers) or is_repeated_as_letter(batch.topic, headers, named, reads)))
    ]
    return batch if len(kept) == len(batch) else batch.select(kept)
