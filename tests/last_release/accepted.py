"""Lists the tests of the last release that may fail against this checkout. Empty it after a release."""

from __future__ import annotations

from typing import Literal, NamedTuple


class Accepted(NamedTuple):
    """Says why a test fails.

    Attributes:
        reason: what has changed. For a correction, these are the words of the changelog.
        message: a part of the failure's message, so that the entry hides no other failure.
    """

    kind: Literal["wording", "correction"]
    reason: str
    message: str


ACCEPTED: dict[str, Accepted] = {}
