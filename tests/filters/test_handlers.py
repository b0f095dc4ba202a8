"""Handlers with a filter on a TestBus."""

from __future__ import annotations

import pytest

from holdfast import subscriber
from holdfast.errors import InvalidArgumentError
from holdfast.testing import TestBus


@pytest.mark.quick
@pytest.mark.parametrize(
    "options",
    [
        {},
        {"ordering": "key"},
        {"ordering": "none"},
        {"semantics": "at_most_once"},
        {"semantics": "exactly_once"},
    ],
)
async def test_a_handler_gets_only_what_matches(options):
    seen = []

    @subscriber("orders", group="eu", where="headers.region == 'eu' && json.id < 7", **options)
    async def ship(order: dict[str, int]) -> None:
        seen.append(order["id"])

    async with TestBus() as bus:
        bus.include(ship)
        for n in range(10):
            await bus.publish("orders", {"id": n}, key="k", headers={"region": "us" if n % 3 else "eu"})
        await bus.advance(1)
        assert seen == [0, 3, 6]


@pytest.mark.parametrize("where", ["region == 'eu'", " ", 7, "key == '" + "a" * 2_048 + "'"])
def test_a_mistake_is_refused_when_the_handler_is_declared(where):
    with pytest.raises(InvalidArgumentError) as caught:
        subscriber("orders", group="eu", where=where)
    assert caught.value.metadata["field"] == "where"
