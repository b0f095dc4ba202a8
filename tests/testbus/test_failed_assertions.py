"""A handler's failed assert is visible, and its record is still retried."""

import warnings

import pytest

from holdfast import Record
from holdfast.testing import TestBus


@pytest.mark.parametrize(("action", "shown"), [("default", 1), ("error", 1), ("ignore", 0)])
async def test_a_failed_assert_is_shown_and_retried(action, shown):
    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter(action)
        async with TestBus() as bus:

            @bus.subscriber("orders", group="billing")
            async def bill(record: Record) -> None:
                assert record.attempt > 1, "too early"

            await bus.publish("orders", 1)
            await bus.advance(60)
            assert bus.attempts("billing") == [1, 2]
    assert [(each.filename, "too early" in str(each.message)) for each in caught] == [
        (__file__, True)
    ] * shown
