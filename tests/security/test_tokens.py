"""The form of tokens."""

from __future__ import annotations

from holdfast.common import tokens


def test_a_token_is_known_by_its_id_and_a_hash() -> None:
    one, other = tokens.make(), tokens.make()
    found = tokens.parse(one)
    assert found is not None
    assert tokens.is_id(found.id)
    assert len(found.secret_hash) == 32
    assert tokens.parse(one) == found != tokens.parse(other)


def test_a_malformed_token_does_not_parse() -> None:
    whole = tokens.make()
    for text in ("", whole[:-1], whole + "a", whole.upper(), " " + whole, whole[4:]):
        assert tokens.parse(text) is None
    assert not tokens.is_id("abc")
