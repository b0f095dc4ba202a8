"""Limits the bytes that brokers send ahead of the application."""

from __future__ import annotations

from holdfast.client.model.inputs import check_count

#: This is the default prefetch limit of every consumer, in bytes.
PREFETCH_BYTES = 32 << 20
_MOST = 1 << 40


def to_prefetch_bytes(value: int | None) -> int:
    """Return the limit's wire value, in which 0 means no limit.

    Raises:
        InvalidArgumentError: the value is not a whole number from 1 to 2**40.
    """
    if value is None:
        return 0
    check_count(value, "prefetch_bytes", _MOST)
    return value
