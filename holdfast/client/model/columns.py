"""Checks and copies the arguments of ``publish_many`` and ``put_many`` that have one entry for each record.

The checks know other libraries by the methods of their classes, so that they import none of them.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import Any

from holdfast.common.django_types import is_lazy_text
from holdfast.errors import InvalidArgumentError
from holdfast.schemas.payload_types import is_pydantic


def to_column(given: Iterable[Any], field: str) -> Sequence[Any]:
    """Copy an argument that has one entry for each record.

    Raises:
        InvalidArgumentError: the argument is a table, or a single value such as a text.
    """
    if _is_one(given) and _call_for_rows(given) is None:
        raise InvalidArgumentError(
            f"{field} must be a sequence with one value for each record, not a {type(given).__qualname__}",
            metadata={"field": field},
        )
    return to_entries(given, field)


def to_entries(given: Iterable[Any], field: str) -> Sequence[Any]:
    """Copy the entries of any iterable. The client takes the keys of a dict, for example, as records' keys.

    Raises:
        InvalidArgumentError: the argument is a table.
    """
    if call := _call_for_rows(given):
        rows = f"pass its rows with .{call}, or " if field == "values" else ""
        raise InvalidArgumentError(
            f"{field} must be a sequence with one value for each record, but this "
            f"{type(given).__qualname__} is a table: {rows}pass one of its columns",
            metadata={"field": field},
        )
    if hasattr(type(given), "to_pylist"):  # An array of Arrow would yield its own kind of scalars.
        return list(given.to_pylist())  # type: ignore[attr-defined]
    return given if isinstance(given, tuple) else list(given)


def _call_for_rows(given: Any) -> str | None:
    """Return the call that lists the rows of a table, or None for anything else.

    A table does not iterate over plain records. For example, pandas yields the names of the columns.
    """
    kind = type(given)
    if hasattr(kind, "itertuples"):  # This is pandas.
        return 'to_dict("records")'
    if hasattr(kind, "to_dicts"):  # This is Polars.
        return "to_dicts()"
    if hasattr(kind, "to_pylist") and hasattr(kind, "column_names"):  # This is Arrow.
        return "to_pylist()"
    if hasattr(kind, "__array_finalize__") and (given.ndim > 1 or given.dtype.names):  # This is NumPy.
        return "tolist()"
    return None


def _is_one(values: object) -> bool:
    """Tell whether an argument is a single value. Models and named tuples are, although they are iterable."""
    kind = type(values)
    return (
        isinstance(values, bytes | bytearray | memoryview | str | Mapping)
        or not isinstance(values, Iterable)
        or hasattr(kind, "_fields")  # A QuerySet has this attribute too, but its class does not.
        or is_pydantic(kind)
        or is_lazy_text(kind)
    )
