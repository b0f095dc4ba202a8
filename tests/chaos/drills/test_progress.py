"""A drill waits as long as the work advances, and no longer."""

import pytest

from holdfast.chaos.drills.progress import Progress


@pytest.mark.parametrize(
    ("values", "stalls_at"),
    [
        (range(100), None),
        ([5] * 9, 4),
        ([None] * 9, 4),
        ([1, None, None, 2, 2, 2, 2, 2], 7),
        ([5, 0, 5, 0, 5, 0], 4),
    ],
    ids=["slow", "stuck", "unreadable", "stuck later", "back and forth"],
)
def test_only_a_new_high_extends_the_wait(values, stalls_at):
    now = 0
    progress, found = Progress(3, lambda: now), None
    for now, value in enumerate(values):
        if progress.has_stalled(value):
            found = now
            break
    assert found == stalls_at
