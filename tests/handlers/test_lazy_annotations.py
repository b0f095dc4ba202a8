"""Reads handlers that are written without `from __future__ import annotations`."""

import functools
from typing import TYPE_CHECKING

import msgspec
import pytest

from holdfast.client.handlers.definition.signature import CONTEXT, PAYLOAD, RECORD, read
from holdfast.errors import InvalidArgumentError

if TYPE_CHECKING:
    from decimal import Decimal

    import holdfast
    from holdfast import Context, Record


def test_annotations_imported_only_for_type_checkers_still_identify_parameters():
    class Order(msgspec.Struct):
        id: int

    async def handle(order: Order, first: Context, second: holdfast.Record) -> Decimal: ...

    @functools.wraps(handle)
    async def wrapped(*arguments): ...

    for function in (handle, wrapped, functools.partial(handle)):
        signature = read(function)
        assert signature.positional == (PAYLOAD, CONTEXT, RECORD)
        assert signature.payload is Order


def test_a_method_takes_a_batch_of_such_records():
    class Worker:
        def handle(self, several: list[Record]) -> None: ...

    assert read(Worker().handle, batch=True).positional == (RECORD,)


def test_a_payload_type_that_is_not_defined_is_refused_by_name():
    def handle(amounts: dict[str, Decimal]) -> None: ...

    with pytest.raises(InvalidArgumentError, match=r"'dict\[str, Decimal\]' of 'amounts' is not known"):
        read(handle)
