"""Wraps a transaction for the synchronous client."""

from __future__ import annotations

from collections.abc import Callable, Coroutine
from datetime import datetime
from types import TracebackType
from typing import Any

from holdfast.client.model.encoding import Value
from holdfast.client.model.inputs import HeadersInput, Key
from holdfast.client.model.times import Duration, Time
from holdfast.client.model.types import Record
from holdfast.client.publishing.commit import TransactionResult
from holdfast.client.publishing.transaction import Transaction


class SyncTransaction:
    """Works like ``Transaction``, but in a plain ``with`` block. ``SyncClient.transaction`` makes it."""

    def __init__(
        self,
        transaction: Transaction,
        run: Callable[[Coroutine[Any, Any, TransactionResult]], TransactionResult],
    ) -> None:
        self._transaction = transaction
        self._run = run

    @property
    def result(self) -> TransactionResult:
        """See ``Transaction.result``."""
        return self._transaction.result

    def publish(
        self,
        topic: str,
        value: Value,
        key: Key | None = None,
        *,
        headers: HeadersInput = None,
        timestamp: Time | None = None,
        idempotency_key: Key | None = None,
    ) -> None:
        """See ``Transaction.publish``."""
        self._transaction.publish(
            topic, value, key, headers=headers, timestamp=timestamp, idempotency_key=idempotency_key
        )

    def publish_later(
        self,
        topic: str,
        value: Value,
        key: Key | None = None,
        *,
        delay: Duration | None = None,
        at: datetime | str | None = None,
        name: str | None = None,
        headers: HeadersInput = None,
    ) -> None:
        """Add a delayed record, as ``Transaction.publish_later`` does."""
        self._transaction.publish_later(topic, value, key, delay=delay, at=at, name=name, headers=headers)

    def cancel_delayed(self, topic: str, name: str, *, audit: bool = False) -> None:
        """Cancel a delayed record, as ``Transaction.cancel_delayed`` does."""
        self._transaction.cancel_delayed(topic, name, audit=audit)

    def consume(self, record: Record) -> None:
        """See ``Transaction.consume``."""
        self._transaction.consume(record)

    def commit(self) -> TransactionResult:
        """See ``Transaction.commit``."""
        return self._run(self._transaction.commit())

    def __enter__(self) -> SyncTransaction:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        if kind is not None:
            self._transaction.abandon()
        elif self._transaction.open:
            self.commit()
