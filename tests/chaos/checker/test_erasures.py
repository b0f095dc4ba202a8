"""Hand-made histories that break the promises of erasures, and some that keep them."""

import pytest

from holdfast.chaos.checker import judge
from holdfast.chaos.checker.erasure_events import BytesFound, EraseAsked, ErasuresAtRest, Written
from holdfast.chaos.checker.history import History

WRITTEN = [Written("t", "ada", "a1"), Written("t", "bob", "b1")]
ERASED, ADA, BOB = EraseAsked("ada", ["a1"], returned=True), ("t", "ada", "a1"), ("t", "bob", "b1")


@pytest.mark.parametrize(
    ("events", "broken"),
    [
        ([ERASED, ErasuresAtRest([BOB])], []),
        ([EraseAsked("ada", ["a1"]), ErasuresAtRest([BOB]), ErasuresAtRest([ADA, BOB])], []),
        ([ERASED, ErasuresAtRest([BOB, ("t", "ada", "")], ["t"]), BytesFound("n1", ["other"])], []),
        ([EraseAsked("ada", ["a1"], True, {"n2": ["a1"]})], ["erased-readable"]),
        ([ERASED, ErasuresAtRest([BOB, ("copies", "ada", "a1")])], ["erased-readable"]),
        ([ERASED, ErasuresAtRest([])], ["erased-other"]),
        ([ERASED, Written("t", "ada", "a2"), ErasuresAtRest([BOB])], ["erased-other"]),
        ([ERASED, ErasuresAtRest([BOB], ["t"])], ["erase-tombstone"]),
        ([ErasuresAtRest([ADA, BOB], running=1)], ["erase-stuck"]),
        ([ERASED, BytesFound("n1", ["a1"])], ["vacuum-leftover"]),
    ],
)
def test_a_history(events, broken):
    history = History()
    history.events.extend([*WRITTEN, *events])
    assert [violation.promise for violation in judge(history)[0]] == broken
