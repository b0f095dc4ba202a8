"""``settle`` names a wrong argument before it calls a broker."""

from __future__ import annotations

import pytest

from holdfast import Nack
from holdfast.errors import InvalidArgumentError


@pytest.mark.parametrize(
    ("field", "value"),
    [
        ("acks", "token"),
        ("acks", object()),
        ("acks", [object()]),
        ("nacks", ["token"]),
        ("nacks", Nack("token")),
        ("nacks", [Nack(object())]),
        ("extensions", ["token"]),
        ("extensions", {object(): 30}),
    ],
)
async def test_a_wrong_argument_is_named(client, test, field, value):
    with pytest.raises(InvalidArgumentError, match=f"^{field} must ") as refused:
        await client.settle(**{field: value})
    assert refused.value.metadata["field"] == field
