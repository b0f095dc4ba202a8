"""Reads and writes sizes and counts as people write them."""

from __future__ import annotations

import re

_SIZE = re.compile(r"(\d+(?:\.\d+)?)\s*([KMGT]?)(?:i?B)?", re.IGNORECASE | re.ASCII)


def parse_size(text: str) -> int:
    """Parse ``500MB``, ``64GiB`` or a plain number as bytes. All units are powers of 1024.

    Raises:
        ValueError: the text has another form.
    """
    found = _SIZE.fullmatch(text.strip())
    if not found:
        raise ValueError(f"{text!r} is no size: write it like 500MiB or 64GiB")
    return int(float(found[1]) * 1024 ** " KMGT".index(found[2].upper() or " "))


def human_bytes(count: int) -> str:
    """Write ``1536`` as ``1.5 KiB``."""
    size = float(count)
    for unit in ("B", "KiB", "MiB", "GiB"):
        if size < 1024:
            return f"{size:.0f} {unit}" if unit == "B" else f"{size:.1f} {unit}"
        size /= 1024
    return f"{size:.1f} TiB"


def counted(count: int, noun: str) -> str:
    """Write a count with its noun, such as "1 record" or "2,000 records"."""
    return f"{count:,} {noun}{'' if count == 1 else 's'}"
