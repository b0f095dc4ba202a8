"""What callers write, as it is published."""

from __future__ import annotations

import pytest

from holdfast import headers as names
from holdfast.client.model.inputs import to_headers, to_whole
from holdfast.errors import InvalidArgumentError


def test_headers_of_a_redriven_record_are_passed_on_without_its_marks() -> None:
    consumed = (("tenant", b"7"), (names.REDRIVE_GROUP, b"billing"), (names.REDRIVE_OFFSET, b"17"))
    assert to_headers(consumed) == (("tenant", b"7"),)
    assert to_headers(consumed[1:], extra=(("traceparent", b"x"),)) == (("traceparent", b"x"),)


@pytest.mark.parametrize("value", [-1, 1 << 32, True, 1.5, "7"])
def test_a_number_too_large_for_the_wire_is_refused_by_name(value: object) -> None:
    assert to_whole((1 << 32) - 1, "partitions") == (1 << 32) - 1
    with pytest.raises(InvalidArgumentError, match="partitions") as refused:
        to_whole(value, "partitions")
    assert refused.value.metadata["field"] == "partitions"
