"""Reads and writes the protobuf field of a setting."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from holdfast.settings.setting import Setting


def read_field(message: Any, path: str) -> Any:
    """Return the content of a field, or None if the field is absent."""
    holder, name = _holder(message, path)
    if holder.DESCRIPTOR.fields_by_name[name].has_presence:
        return getattr(holder, name) if holder.HasField(name) else None
    return getattr(holder, name) or None


def write_field(message: Any, path: str, content: Any) -> None:
    """Set a field that is absent so far."""
    holder, name = _holder(message, path)
    # Mark the parent as present, because an empty list of exclusions differs from an absent list.
    holder.SetInParent()
    if isinstance(content, list | tuple):
        getattr(holder, name).extend(content)
    else:
        setattr(holder, name, content)


def read_fields(message: Any, paths: Sequence[str]) -> tuple[Any, ...] | None:
    """Return the contents of a setting's fields, or None if its first field is absent."""
    contents = tuple(read_field(message, path) for path in paths)
    return None if contents[0] is None else contents


def write_fields(message: Any, paths: Sequence[str], contents: Sequence[Any]) -> None:
    """Set the fields that ``read_fields`` has read."""
    for path, content in zip(paths, contents, strict=True):
        if content is not None:
            write_field(message, path, content)


def write_setting(message: Any, setting: Setting, value: Any) -> None:
    """Put a Python value into a message, or raise ``InvalidArgumentError`` if the field cannot hold it."""
    try:
        write_field(message, setting.field, setting.to_wire(value))
    except ValueError:
        raise setting.invalid(f"is {value!r}, which is out of range") from None


def _holder(message: Any, path: str) -> tuple[Any, str]:
    outer, _, name = path.rpartition(".")
    return getattr(message, outer) if outer else message, name
