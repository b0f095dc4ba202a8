"""Who may do what, as worked out from grants."""

from __future__ import annotations

import re
import time

import pytest
from hypothesis import given
from hypothesis import strategies as st

from holdfast.cluster.state import access_view
from holdfast.cluster.state.access_view import Grant, Rules

RULES = Rules(
    Grant(*text.rsplit(" ", 2))
    for text in (
        "billing publish orders.*",
        "billing consume topic:orders.eu",
        "billing consume group:billing*",
        "billing manage billing-*-tmp",
        "root manage *",
        "ada view *",
        "half manage topic:*",
        "half manage group:*",
        "anonymous consume *",
    )
)


@pytest.mark.parametrize(
    ("asked", "by"),
    [
        ("billing publish topic orders.eu", "orders.*"),
        ("billing publish topic orders.", "orders.*"),
        ("billing publish topic orders", None),
        ("billing publish topic Orders.eu", None),
        ("billing consume topic orders.eu", "topic:orders.eu"),
        ("billing consume group orders.eu", None),
        ("billing consume group billing2", "group:billing*"),
        ("billing consume topic billing2", None),
        ("billing manage group billing-x-tmp", "billing-*-tmp"),
        ("billing manage group billing-tmp", None),
        ("billing manage cluster *", None),
        ("root manage cluster *", "*"),
        ("root publish topic anything", "*"),
        ("half manage topic anything", "topic:*"),
        ("half manage cluster *", None),
        ("half publish topic anything", None),
        ("anonymous consume topic anything", "*"),
        ("anonymous consume cluster *", None),
        ("stranger consume topic anything", None),
        ("ada view group anything", "*"),
        ("ada consume group anything", None),
        ("ada view cluster *", None),
        ("billing view topic orders.eu", "topic:orders.eu"),
        ("billing view topic orders.us", None),
        ("billing view group billing2", "group:billing*"),
        ("half view group anything", "group:*"),
        ("half view topic anything", None),
    ],
)
def test_allows_returns_the_matching_grant(asked: str, by: str | None) -> None:
    identity, action, kind, name = asked.split()
    for _ in range(2):  # the second time from memory
        found = RULES.allows(identity, action, kind, name)
        assert (None if found is None else found.pattern) == by
        assert found is None or found.identity == identity


def test_any_grant_on_a_name_makes_it_visible() -> None:
    assert RULES.allows_some("billing", "topic", "orders.eu")
    assert RULES.allows_some("root", "group", "g")
    assert not RULES.allows_some("billing", "topic", "stock")
    assert [RULES.knows(name) for name in ("billing", "anonymous", "stranger")] == [True, True, False]


@given(pattern=st.text("ab*", min_size=1, max_size=8), name=st.text("ab", min_size=1, max_size=10))
def test_a_star_stands_for_any_characters(pattern: str, name: str) -> None:
    fits = re.fullmatch(pattern.replace("*", ".*"), name) is not None
    found = Rules([Grant("i", "publish", pattern)]).allows("i", "publish", "topic", name)
    assert (found is not None) == fits


def test_many_stars_cost_no_more_than_many_letters() -> None:
    rules = Rules([Grant("i", "publish", "*a" * 124 + "*b")])
    began = time.process_time()
    assert rules.allows("i", "publish", "topic", "a" * 249) is None
    assert time.process_time() - began < 1  # by a regular expression: longer than the universe


def test_the_cache_of_answers_is_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(access_view, "_MAX_ANSWERS", 3)
    rules = Rules([Grant("i", "publish", "t*")])
    for n in range(20):
        assert rules.allows("i", "publish", "topic", f"t{n}")
        assert len(rules._answers) <= 3
