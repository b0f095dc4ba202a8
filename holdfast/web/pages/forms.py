"""Reads what people type into forms."""

from __future__ import annotations

import re
from datetime import datetime
from typing import Annotated, Literal

from fastapi import Depends, Request

from holdfast import Cut
from holdfast.common.group_position import GroupPosition, as_group_position
from holdfast.errors import InvalidArgumentError
from holdfast.text.arguments import read_position
from holdfast.text.durations import relative_us
from holdfast.web.form_data import read_form

Position = Literal["earliest", "latest"] | int | datetime | Cut

_WHOLE = re.compile("[0-9]{1,18}")


class Fields(dict[str, str]):
    """Holds the fields of a form; a missing field is empty.

    Raises:
        InvalidArgumentError: from each method, if the field cannot be read; the message names the field.
    """

    def __missing__(self, name: str) -> str:
        return ""

    def text(self, name: str) -> str:
        """Return a field without the spaces around it."""
        return self[name].strip()

    def whole(self, name: str, maximum: int = (1 << 31) - 1) -> int | None:
        """Return a whole number, or None if the field is empty."""
        text = self.text(name)
        if text and not (_WHOLE.fullmatch(text) and int(text) <= maximum):
            raise invalid(name, f"{text!r} is not a whole number from 0 to {maximum:,}")
        return int(text) if text else None

    def place(self) -> tuple[int, int]:
        """Return the fields `partition` and `offset`, which must both be given."""
        partition, offset = self.whole("partition"), self.whole("offset", 10**18)
        if partition is None or offset is None:
            raise invalid("offset", "a partition and an offset are needed")
        return partition, offset

    def position(self, name: str) -> Position | None:
        """Return a position as the command line spells it, or None if the field is empty."""
        text = self.text(name)
        position = read_position(text, name, Cut.parse) if text else None
        # Round a relative time down to seconds for display, except "now", which would move into the past.
        if isinstance(position, datetime) and relative_us(text):
            return position.replace(microsecond=0)
        return position

    def group_position(self, name: str) -> Position | GroupPosition | None:
        """Return a group's position, or what ``position`` takes."""
        return as_group_position(self[name]) or self.position(name)


def invalid(field: str, problem: str) -> InvalidArgumentError:
    """Return the error for a field."""
    return InvalidArgumentError(f"{field}: {problem}", metadata={"field": field})


async def _read_fields(request: Request) -> Fields:
    return Fields(await read_form(request))


#: The body of a POST, or the query of a GET.
Form = Annotated[Fields, Depends(_read_fields)]
