"""The judge's allowances cover their own cases, and no similar ones."""

import pytest

from .drawing import Mix
from .history import Delivery, Handling, History, Item
from .judge import _attempts, _order, _was_recalled


def failing(offset=0):
    return Item(offset, "fails", "t.a", b"1", "a", 0.0, is_wanted=True, is_old=False, offset=offset)


def add_call(history, item, began, ended, *, worker="first", attempt=1):
    history.deliveries.append(Delivery(began, item, False, attempt - 1))
    history.handlings.append(
        Handling(item, len(history.handlings), worker, False, attempt, True, began, ended, "failed")
    )


@pytest.mark.parametrize(
    ("asked", "began", "is_allowed"), [("first", 40, True), ("first", 39, False), ("third", 40, False)]
)
def test_only_the_call_of_a_worker_whose_handover_has_timed_out_may_overlap(asked, began, is_allowed):
    history = History(Mix.parse("1 ordering=partition workers=3"))
    history.handovers.append((10.0, asked, "t.a", 0, False))
    add_call(history, failing(0), 0, 70)
    add_call(history, failing(1), began, 80, worker="second")
    _order(history, None)
    assert (not history.violations) == is_allowed


@pytest.mark.parametrize(("failed_at", "is_allowed"), [(5, True), (9, False), (None, False)])
def test_a_retry_after_an_undo_needs_a_backoff_that_began_before_the_seek(failed_at, is_allowed):
    history, item = History(Mix.parse("1 retry=endless seek_group=back_restored")), failing()
    history.events += [(10.0, "seek_group"), (10.5, "seek_group")]
    if failed_at:
        add_call(history, item, failed_at - 1, failed_at)
    add_call(history, item, 10.1, 10.4)
    add_call(history, item, 10.6, 11, attempt=2)
    _attempts(history, None)
    assert (not history.violations) == is_allowed


@pytest.mark.parametrize(
    ("action", "is_replayed", "attempts", "is_free"),
    [
        ("seek_group", False, 0, True),
        ("seek_group", False, 2, False),
        ("seek_group", True, 0, False),
        ("delete_group", False, 0, False),
    ],
)
def test_a_recall_is_free_of_the_rate_only_if_a_seek_explains_its_attempts(
    action, is_replayed, attempts, is_free
):
    history, item = History(Mix.parse("1 rate_limit=15/m")), failing()
    history.events += [(1.0, "short_pause"), (2.0, action)]
    history.deliveries += [Delivery(0.0, item, is_replayed, 1), Delivery(3.0, item, is_replayed, attempts)]
    assert _was_recalled(history, history.deliveries[0]) == is_free
