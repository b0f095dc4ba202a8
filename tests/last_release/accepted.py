"""Lists the tests of the last release that may fail against this checkout. Empty it after a release."""

from __future__ import annotations

from typing import Literal, NamedTuple


class Accepted(NamedTuple):
    """Says why a test fails.

    Attributes:
        kind: "addition" is for a test that lists all public names, and so fails on each new one.
            "known fault" is for a test that fails only in some runs, and does so on the last release too.
        reason: what has changed. For a correction, these are the words of the changelog. For a known fault,
            they are those of the manual.
        message: a part of the failure's message, so that the entry hides no other failure.
        last_calls: the tests' functions with which the traceback must end, if the message alone is too wide.
    """

    kind: Literal["wording", "correction", "addition", "known fault"]
    reason: str
    message: str
    last_calls: tuple[str, ...] = ()


ACCEPTED: dict[str, Accepted] = {
    "tests/retries/test_stuck_records.py::test_a_diagnosis_names_suspects_before_the_rate_limit": Accepted(
        "correction", "A lapsed lease of `Receive` waits too", "so records wait for the retry policy's"
    ),
    "tests/client/test_public_names.py::test_the_package_exports_exactly_the_public_names": Accepted(
        "addition", "`FailedPlaces` and `PartitionStop` are new.", "Left contains 2 more items"
    ),
    "tests/client/test_public_names.py::test_the_client_has_exactly_the_public_methods": Accepted(
        "addition", "`Client.failed_places` is new.", "'failed_places'"
    ),
    "tests/testbus/test_every_call.py::test_every_public_call_of_the_client_works": Accepted(
        "addition", "`Client.failed_places` is new.", "{'failed_places'} == set()"
    ),
    # Today's version of this test avoids the fault, and so checks the same rollback in every run.
    "tests/database/e2e/test_service.py::test_a_service_of_release_0_9_switches_and_rolls_back": Accepted(
        "known fault",
        "a busy worker can keep all keys while another worker is idle",
        "handler __main__.book and shop.book_batch_async of member",
        last_calls=("until_booked_by", "until", "eventually_sync"),
    ),
}
