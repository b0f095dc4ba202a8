"""Escapes users' text for a terminal or a log."""

from __future__ import annotations

#: These characters are not escaped: the tab, and the spaces and joiners of other scripts and of emoji.
_SPACES = "\t\u00a0\u2007\u202f\u3000\u200c\u200d"


def plain(text: str, *, keep: str = "") -> str:
    """Escape control characters: a terminal takes them for commands, a log for lines of its own.

    Args:
        keep: characters that are left as they are, too.
    """
    if text.isprintable():
        return text
    return "".join(
        c if c.isprintable() or c in _SPACES or c in keep else c.encode("unicode_escape").decode()
        for c in text
    )


def readable(data: bytes) -> str:
    """Return bytes as text for people: control characters and bad UTF-8 are escaped."""
    return plain(data.decode("utf-8", "backslashreplace"))


def preview(data: bytes, length: int = 160) -> str:
    """Return the beginning of some bytes for one line of a table."""
    # Invalid UTF-8 is tolerated only at the end, where the cut may have split a character.
    head = data[: 4 * length]
    text = head.decode(errors="replace")
    if b"\0" in head or "\ufffd" in (text[:-1] if len(data) > len(head) else text):
        return "0x" + data[: length // 4].hex() + ("…" if len(data) > length // 4 else "")
    return text[:length].replace("\n", " ") + ("…" if len(text) > length else "")
