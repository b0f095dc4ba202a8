"""Decodes the small text files that people save themselves, such as settings and tokens."""

from __future__ import annotations

import codecs


def decode_text(content: bytes, errors: str = "strict") -> str:
    """Decode UTF-8 with or without a byte-order mark, or the UTF-16 that PowerShell's `>` writes."""
    is_utf16 = content.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE))
    return content.decode("utf-16" if is_utf16 else "utf-8-sig", errors)
