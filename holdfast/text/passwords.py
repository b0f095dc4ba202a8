"""Hides the passwords of URLs in text that is shown or kept."""

from __future__ import annotations

import re

#: Matches the password in a URL. It may contain slashes.
_PASSWORD = re.compile(r"(://[^/:\s]*:)\S+@")


def hide_passwords(text: str) -> str:
    """Replace the password of each URL with stars."""
    return _PASSWORD.sub(r"\1***@", text)
