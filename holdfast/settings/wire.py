"""Reads and writes the protobuf field of a setting."""

from __future__ import annotations

from typing import Any

from holdfast.settings.setting import Setting


def read_field(message: Any, path: str) -> Any:
    """Return the content of a field, or None if the field is absent."""
    holder, name = _holder(message, path)
    return next((value for field, value in holder.ListFields() if field.name == name), None)


def write_setting(message: Any, setting: Setting, value: Any) -> None:
    """Put a Python value into a message, or raise ``InvalidArgumentError`` if the field cannot hold it."""
    holder, name = _holder(message, setting.field)
    content = setting.to_wire(value)
    holder.SetInParent()  # An empty list of exclusions differs from an absent one.
    try:
        holder.MergeFrom(type(holder)(**{name: content}))
    except ValueError:
        raise setting.invalid(f"is {value!r}, which is out of range") from None


def _holder(message: Any, path: str) -> tuple[Any, str]:
    outer, _, name = path.rpartition(".")
    return getattr(message, outer) if outer else message, name
