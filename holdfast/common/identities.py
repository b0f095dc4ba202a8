"""Checks the names of callers, as they appear in certificates, tokens and grants."""

from __future__ import annotations

import re
from typing import Literal

from holdfast.errors import InvalidArgumentError

Action = Literal["publish", "consume", "manage", "view"]
#: The identity of a caller without certificate and token.
ANONYMOUS = "anonymous"
MAX_LENGTH = 249
#: Matches invisible characters other than the space, and characters that reorder text. The list is explicit,
#: because all brokers must agree and ``str.isprintable`` differs between Python versions.
_UNSEEN = re.compile(
    r"[\x00-\x1f\x7f-\xa0\xad\u1680\u180e\u2000-\u200f\u2028-\u202f\u205f-\u206f\u3000\ud800-\udfff\ufeff\ufff9-\uffff]"
)


def fault_of(identity: str) -> str | None:
    """Return why a text is not a valid identity, or None if it is valid."""
    if not identity:
        return "is empty"
    if len(identity) > MAX_LENGTH:
        return f"has {len(identity)} characters, more than {MAX_LENGTH}"
    if identity != identity.strip(" "):
        return "begins or ends with white space"
    if "," in identity:
        return "has a comma"
    if _UNSEEN.search(identity):
        return "has characters that cannot be seen"
    return None


def check_identity(identity: str, field: str = "identity") -> None:
    """Check that a name is a valid identity.

    Raises:
        InvalidArgumentError: with what is wrong; ``metadata["field"]`` is ``field``.
    """
    if fault := fault_of(identity):
        raise InvalidArgumentError(f"{field}: {identity[:80]!r} {fault}", metadata={"field": field})
