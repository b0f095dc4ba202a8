"""Makes and parses the tokens by which callers prove who they are: ``hft_<id>_<secret>``.

Brokers keep the secret's hash. It has 256 random bits, so that a plain hash cannot be turned back.
"""

from __future__ import annotations

import base64
import hashlib
import re
import secrets
from typing import NamedTuple

PREFIX = "hft_"
_FORM = re.compile(r"hft_([a-z2-7]{12})_([A-Za-z0-9_-]{43})")
_ID = re.compile(r"[a-z2-7]{12}")


class Token(NamedTuple):
    """Holds a token's public id, and the hash of its secret."""

    id: str
    secret_hash: bytes


def make() -> str:
    """Make a new token."""
    identifier = base64.b32encode(secrets.token_bytes(8)).decode().lower()[:12]
    return f"{PREFIX}{identifier}_{secrets.token_urlsafe(32)}"


def parse(text: str) -> Token | None:
    """Return a token's id and the hash of its secret, or None if the text is not a whole token."""
    found = _FORM.fullmatch(text)
    return None if found is None else Token(found[1], hashlib.sha256(found[2].encode()).digest())


def is_id(text: str) -> bool:
    """Return whether a text is a valid id for a token."""
    return _ID.fullmatch(text) is not None
