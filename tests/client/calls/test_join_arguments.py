"""What makes no sense is refused where it is asked for, by its name."""

from __future__ import annotations

import math
from typing import Any

import pytest

import holdfast
from holdfast.errors import InvalidArgumentError
from tests.support.fake_bus import FakeCluster


@pytest.mark.parametrize(
    ("arguments", "field"),
    [
        ({"max_in_flight": 0}, "max_in_flight"),
        ({"max_in_flight": 10_000_001}, "max_in_flight"),
        ({"max_in_flight": 1 << 40}, "max_in_flight"),
        ({"max_in_flight": 1.5}, "max_in_flight"),
        ({"concurrency": 0}, "concurrency"),
        ({"concurrency": -1}, "concurrency"),
        ({"concurrency": 1 << 33}, "concurrency"),
        ({"member_id": 5}, "member_id"),
        ({"static_grace": 5.0}, "static_grace"),
        ({"member_id": "a", "static_grace": -1.0}, "static_grace"),
        ({"member_id": "a", "static_grace": math.nan}, "static_grace"),
        ({"member_id": "a", "static_grace": 1e12}, "static_grace"),
        ({"member_id": "a", "static_grace": "5"}, "static_grace"),
    ],
)
async def test_invalid_join_arguments_are_refused_by_name(arguments: dict[str, Any], field: str) -> None:
    async with FakeCluster(1) as cluster, holdfast.connect(cluster.endpoints) as bus:
        with pytest.raises(InvalidArgumentError) as refused:
            bus.join("g", **arguments)
        assert refused.value.metadata["field"] == field


@pytest.mark.parametrize("count", [0, 1 << 40, 1.5, True])
async def test_an_invalid_max_in_flight_is_refused(count: Any) -> None:
    async with FakeCluster(1) as cluster, holdfast.connect(cluster.endpoints) as bus:
        with pytest.raises(InvalidArgumentError) as refused:
            bus.subscribe("t", group="g", max_in_flight=count)
        assert refused.value.metadata["field"] == "max_in_flight"
