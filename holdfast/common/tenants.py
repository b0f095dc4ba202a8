"""Finds a record's tenant."""

from __future__ import annotations

from collections.abc import Iterable


def tenant_in(key: bytes | None, headers: Iterable[tuple[str, bytes]], fair_by: str | None) -> bytes:
    """Return a record's tenant in a group with this ``fair_by``, or nothing if it has none."""
    if fair_by == "key":
        return key or b""
    return next((value for name, value in headers if name == fair_by), b"")
