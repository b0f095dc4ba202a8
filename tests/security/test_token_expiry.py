"""An identity counts as expiring in the last tenth of its last token's life, and for at most 14 days."""

from contextlib import nullcontext
from types import SimpleNamespace

import pytest

from holdfast.rpc.access import token_expiry
from holdfast.v1.log_pb2 import TokenRow

DAY_US = 86_400 * 10**6


@pytest.mark.parametrize(
    ("lives", "day", "expiring"),
    [
        ([90], 80, 0),
        ([90], 81, 1),
        ([90], 90, 0),
        ([365], 350, 0),
        ([365], 351, 1),
        ([180, 90], 85, 0),
        ([0, 90], 85, 0),
        ([90, 10], 85, 1),
    ],
)
def test_only_the_end_of_the_last_token_counts(lives, day, expiring, monkeypatch):
    tokens = [TokenRow(identity="shop", expires_at_us=days * DAY_US) for days in lives]
    monkeypatch.setattr(token_expiry, "read_tokens", lambda _: [*tokens, TokenRow(identity="other")])
    store = SimpleNamespace(read=lambda: nullcontext(SimpleNamespace(count=lambda _: len(tokens))))
    clock = SimpleNamespace(monotonic=lambda: 0.0, wall_us=lambda: day * DAY_US)
    assert token_expiry.ExpiringTokens(store, clock).count() == expiring
