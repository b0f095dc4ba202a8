"""Defines the form in which the commands and the console explain a state."""

from __future__ import annotations

from typing import Literal, NamedTuple


class Explanation(NamedTuple):
    """Says what happens, and then what to do, in whole sentences.

    Attributes:
        severity: "wait" needs nobody, "warn" needs a look, and "bad" means that the work stands still.
        facts: may quote users' keys and errors.
        advice: quotes no keys or errors, and has its commands in backticks. It may be empty.
    """

    severity: Literal["good", "wait", "warn", "bad"]
    facts: str
    advice: str = ""


def sentences(*clauses: str) -> str:
    """Make a sentence of each clause that is not empty. No clause may begin with a user's text."""
    return " ".join(f"{each[0].upper()}{each[1:]}." for each in clauses if each)
