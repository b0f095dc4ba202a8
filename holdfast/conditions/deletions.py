"""Decides what a deletion is, and which readers get it.

A deletion is a tombstone of a compacted topic. It lacks the value and the headers by which a condition chose
the earlier records of its key. So a condition on it is true, false or unknown, and never fails. Groups and
compacted targets may hold the key, and take the deletion unless the condition is false.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from holdfast.conditions import Condition, EvaluationError, Subject
from holdfast.conditions.budget import Evaluator
from holdfast.headers import ERASED

#: The headers of the tombstone that an erasure appends.
ERASE_HEADERS = ((ERASED, b""),)

#: Clients of all releases begin an error with this text if the handler's payload type does not fit the value.
UNDECODABLE = "payload: "
#: The error of a handler that parses the value itself (json, orjson, msgspec, pydantic) begins like this.
PARSER_ERRORS = ("JSONDecodeError: ", "DecodeError: ", "ValidationError: ")

#: The type of the CloudEvent that stands for a record that was not published as an event.
PLAIN_RECORD_TYPE = "holdfast.record"
#: In a compacted topic, a CloudEvent without data gets this value, as an empty value would delete its key.
NO_DATA = b"null"

KEY_ADVICE = "the target keeps the deleted key; compute new_key from the key alone"


def is_deletion(key: bytes | None, value: bytes, *, compacted: bool) -> bool:
    """Tell whether a record deletes its key. In a topic that is not compacted, no record does."""
    return compacted and not value and bool(key)


def is_event_without_data(value: bytes, headers: Iterable[tuple[str, bytes]]) -> bool:
    """Tell whether a record is a CloudEvent that needs ``NO_DATA`` as its value so as not to delete a key."""
    return not value and any(
        name == "ce_type" and text != PLAIN_RECORD_TYPE.encode() for name, text in headers
    )


def is_from_erase(value: bytes, headers: Sequence[tuple[str, bytes]]) -> bool:
    """Tell whether an erase appended a record. Its key must not be copied to any other topic."""
    return not value and ERASE_HEADERS[0] in headers


def judge_deletion(conditions: Iterable[Condition], deletion: Subject, evaluator: Evaluator) -> bool | None:
    """Tell whether all conditions are true for a deletion, or return None if that is unknown.

    Raises:
        UnfinishedError: the evaluator needs more turns.
    """
    result: bool | None = True
    for condition in conditions:
        try:
            if not evaluator.evaluate(condition.needing_headers, deletion):
                return False
        except EvaluationError:
            result = None
    return result
