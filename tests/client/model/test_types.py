"""Records as users see them."""

from __future__ import annotations

from datetime import UTC, datetime

import pytest

from holdfast import Record


@pytest.mark.parametrize(("time_us", "shown"), [(2**63 - 1, datetime.max), (-(2**63), datetime.min)])
def test_a_timestamp_outside_the_calendar_is_clamped(time_us: int, shown: datetime) -> None:
    record = Record("orders", 0, 7, None, b"v", time_us, 0)
    assert record.timestamp == shown.replace(tzinfo=UTC)
    assert "orders[0]@7" in repr(record)
