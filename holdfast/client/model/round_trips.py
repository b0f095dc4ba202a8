"""Finds the fields that get lost between a published object, its JSON and the object that is read."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import msgspec

from holdfast.client.model.handler_errors import PayloadError
from holdfast.client.model.payloads import Decoder, decoder_for
from holdfast.schemas.payload_types import core_fields, field_names, needs_pydantic, to_json

#: The cache of answers is bounded, because the keys of dicts can make any number of paths.
_MAX_PATHS = 10_000


def describe_loss(value: Any, encoded: bytes) -> str:
    """Say how a reader of an object's own class would fail to get the object, or return an empty text."""
    kind = type(value)
    try:
        if needs_pydantic(kind) and (alias := next(_unread_aliases(kind), "")):
            return alias
        path = next(changed_fields(value, decoder_for(kind)(encoded), kind.__name__), "")
    except PayloadError as error:
        return f"its own class refuses it: {error}"
    except Exception:  # noqa: BLE001  (A class that cannot be decoded or compared can still be published.)
        return ""
    return path and f"{path} gets another value; look at its type, its serializer and whether it is excluded"


def _unread_aliases(kind: Any) -> Iterator[str]:
    """Describe each field of a pydantic type that is written under a name that the type does not read."""
    from pydantic import TypeAdapter  # noqa: PLC0415  (pydantic is optional)

    for owner, name, field in core_fields(TypeAdapter(kind).core_schema):
        config, read = owner.get("config", {}), field.get("validation_alias", name)
        paths = [[read]] if isinstance(read, str) else [read, *read]
        if config.get("validate_by_alias") is False:
            paths = []
        if config.get("populate_by_name") or config.get("validate_by_name"):
            paths.append([name])
        written = field.get("serialization_alias", name)
        if [written] not in paths and not field.get("serialization_exclude"):
            yield f"{name} is written as {written!r} and read under another name; give it one alias for both"


def changed_fields(sent: Any, read: Any, path: str) -> Iterator[str]:
    """Yield the paths at which a decoded object differs from the published one."""
    if names := field_names(type(sent)):
        for name in names:
            found = read.get(name) if isinstance(read, dict) else getattr(read, name, None)
            yield from changed_fields(getattr(sent, name, None), found, f"{path}.{name}")
    elif isinstance(sent, list | tuple) and isinstance(read, list | tuple) and len(sent) == len(read):
        for pair in zip(sent, read, strict=True):
            yield from changed_fields(*pair, f"{path}[]")
    # The reprs are compared too, because NaN is unequal to itself. Secrets have equal reprs, but a changed
    # secret gets its own warning elsewhere.
    elif sent != read and repr(sent) != repr(read):
        yield path


class IgnoredFields:
    """Finds the fields of stored values that have no effect on what a decoder returns."""

    def __init__(self, decode: Decoder) -> None:
        self._decode = decode
        self._known: dict[tuple[type, str], bool] = {}

    def of(self, value: bytes, decoded: Any) -> set[str]:
        """Return the paths of the ignored fields of a value, which was decoded as given."""
        try:
            if decoded is None or (encoded := to_json(decoded)) == value:
                return set()
            stored, written = msgspec.json.decode(value), msgspec.json.decode(encoded)
            found = set()
            for path, holder, name in _missing(stored, written, ""):
                if (key := (type(decoded), path)) not in self._known:
                    if len(self._known) >= _MAX_PATHS:
                        self._known.clear()
                    # An alias, a validator or a decoder may read the field. To find out, alter it and decode.
                    kept, holder[name] = holder[name], [] if holder[name] is True else [[name]]
                    self._known[key] = self._reads_alike(msgspec.json.encode(stored), value, decoded)
                    holder[name] = kept
                if self._known[key]:
                    found.add(path)
        except (TypeError, msgspec.DecodeError, ValueError, RecursionError):
            return set()  # Only JSON has fields.
        return found

    def _reads_alike(self, altered: bytes, value: bytes, decoded: Any) -> bool:
        try:
            # Ignore the fields that differ between any two reads, such as a default of the present time.
            varying = {*changed_fields(decoded, self._decode(value), "")}
            return varying.issuperset(changed_fields(decoded, self._decode(altered), ""))
        except PayloadError:
            return False


def _missing(stored: Any, written: Any, path: str) -> Iterator[tuple[str, dict[str, Any], str]]:
    if isinstance(stored, dict) and isinstance(written, dict):
        for name, field in stored.items():
            if name in written:
                yield from _missing(field, written[name], f"{path}/{name}")
            else:
                yield f"{path}/{name}", stored, name
    elif isinstance(stored, list) and isinstance(written, list):
        for pair in zip(stored, written, strict=False):
            yield from _missing(*pair, f"{path}/*")
