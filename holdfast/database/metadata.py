"""Declares the tables of outboxes and inboxes in a ``MetaData``, so that Alembic creates and keeps them.

Tests compare these declarations with the tables that the ``create`` methods make.
"""

from __future__ import annotations

from typing import Any

import sqlalchemy as sa

from holdfast.errors import InvalidArgumentError

_outboxes: set[str] = set()


@sa.event.listens_for(sa.Table, "column_reflect")
def _reflect_identity(inspector: sa.Inspector, table: sa.Table, column: dict[str, Any]) -> None:
    """Show an outbox's AUTOINCREMENT as an identity. Otherwise ``compare_server_default`` sees a change."""
    if inspector.dialect.name == "sqlite" and table.fullname in _outboxes and column["name"] == "id":
        column.update(identity={"always": True}, nullable=False)


def declare_outbox(metadata: sa.MetaData, table: str) -> None:
    """Add the table of an outbox."""
    _outboxes.add(table)
    # The name must match the one that PostgreSQL chooses when the outbox creates the index itself.
    index = sa.schema.conv(f"{table.rpartition('.')[2][:56]}_id_idx")
    unfailed = sa.text("failed IS NULL")
    number = sa.BigInteger().with_variant(sa.Integer(), "sqlite")
    _declare(
        metadata,
        table,
        sa.Column("id", number, sa.Identity(always=True), primary_key=True),
        sa.Column("token", sa.LargeBinary, nullable=False),
        sa.Column("topic", sa.Text, nullable=False),
        sa.Column("rkey", sa.LargeBinary),
        sa.Column("body", sa.LargeBinary, nullable=False),
        sa.Column("headers", sa.LargeBinary, nullable=False),
        sa.Column("created_us", sa.BigInteger, nullable=False),
        sa.Column("failed", sa.Text),
        sa.Index(index, "id", postgresql_where=unfailed, sqlite_where=unfailed),
        sqlite_autoincrement=True,
    )


def declare_inbox(metadata: sa.MetaData, table: str) -> None:
    """Add the table of an inbox, unless another inbox has added it."""
    _declare(
        metadata,
        table,
        sa.Column("consumer", sa.Text, primary_key=True),
        sa.Column("topic", sa.Text, primary_key=True),
        sa.Column("part", sa.Integer, primary_key=True),
        sa.Column("off", sa.BigInteger, primary_key=True),
        sa.Column("append_us", sa.BigInteger, primary_key=True),
        sa.Column("at", sa.DateTime(timezone=True).with_variant(sa.Integer(), "sqlite"), nullable=False),
    )


def _declare(metadata: sa.MetaData, table: str, *parts: Any, **options: Any) -> None:
    # SQLAlchemy would quote a name with capitals, and Holdfast's unquoted statements would miss the table.
    if table != table.lower():
        raise InvalidArgumentError(
            f"with metadata=, name the table {table.lower()!r}", metadata={"field": "table"}
        )
    schema, _, name = table.rpartition(".")
    sa.Table(name, metadata, *parts, schema=schema or sa.BLANK_SCHEMA, keep_existing=True, **options)
