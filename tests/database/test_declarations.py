"""What cannot work with ``once=database`` is refused when it is declared."""

from typing import Annotated

import pytest
import sqlalchemy as sa
from sqlalchemy.ext.asyncio import AsyncSession, async_sessionmaker
from sqlalchemy.orm import Session, scoped_session, sessionmaker

import holdfast
from holdfast import InvalidArgumentError
from holdfast.integrations.sqlalchemy import Database


@pytest.fixture
def database():
    return Database(async_sessionmaker(), sa.MetaData())


async def fits(order: int, db: AsyncSession): ...
async def by_alias(order: int, db: Annotated[AsyncSession, "a dependency of FastAPI"]): ...
async def by_text(order: int, *, db: "asyncio.AsyncSession"): ...  # noqa: F821, UP037
async def by_name(session, order): ...
async def without_session(order: int): ...
async def with_plain_session(order: int, db: Session): ...
def plain(order: int, db: Session): ...


@pytest.mark.parametrize("function", [fits, by_alias, by_text, by_name])
def test_the_session_is_found(database, function):
    assert holdfast.subscriber("in", group="g", once=database)(function).options.once.database is database


@pytest.mark.parametrize(
    ("function", "options", "reason"),
    [
        (fits, {"semantics": "exactly_once"}, "database.put"),
        (fits, {"semantics": "at_most_once"}, "would not come again"),
        (fits, {"prune": print}, "leave out prune="),
        (fits, {"once": True}, "must be a Database"),
        (fits, {"once": None}, "needs once=database"),
        (fits, {"on_replay": fits}, "opens a session itself"),
        (without_session, {}, "async def f.event, db: AsyncSession"),
        (plain, {}, "async def f.event, db: AsyncSession"),
        (with_plain_session, {}, "takes an AsyncSession"),
    ],
)
def test_a_handler_that_cannot_work_is_refused(database, function, options, reason):
    with pytest.raises(InvalidArgumentError, match=reason):
        holdfast.subscriber("in", group="g", **{"once": database} | options)(function)


def test_two_groups_cannot_mark_one_topic_in_one_inbox(database):
    holdfast.subscriber("in", group="billing", once=database)
    holdfast.subscriber("other", group="refunds", once=database.inbox("billing"))
    with pytest.raises(InvalidArgumentError, match="billing and mail both mark in"):
        holdfast.subscriber("in", group="mail", once=database.inbox("billing"))


@pytest.mark.parametrize(
    ("sessions", "metadata", "keep", "field"),
    [
        (scoped_session(sessionmaker()), sa.MetaData(), 1, "sessions"),
        (sessionmaker(), object, 1, "metadata"),
        (sessionmaker(), sa.MetaData(), -1, "keep"),
    ],
)
def test_a_wrong_argument_is_named(sessions, metadata, keep, field):
    with pytest.raises(InvalidArgumentError) as raised:
        Database(sessions, metadata, keep=keep)
    assert raised.value.metadata["field"] == field
