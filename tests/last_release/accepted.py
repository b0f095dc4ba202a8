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


ACCEPTED: dict[str, Accepted] = {
    "tests/monitoring/e2e/test_group_diagnosis.py::test_on_the_command_line": Accepted(
        "wording",
        reason="`holdfast group describe` explains a group without members in new sentences",
        message="assert '1 record waits, and the group has no members: start a worker' in",
    ),
    "tests/retries/test_stuck_records.py::test_a_diagnosis_names_suspects_before_the_rate_limit": Accepted(
        "wording",
        reason="the diagnosis of suspects also says what to do",
        message="The check ends by itself.",
    ),
}
