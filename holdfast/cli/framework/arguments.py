"""Reads arguments that begin with a minus, and arguments that are not UTF-8."""

from __future__ import annotations

import re
from typing import Any, overload

from typer.core import TyperCommand

#: Matches a negative number, which is always a value because no option begins with a digit.
_NUMBER = re.compile(r"-\.?\d")


@overload
def original_bytes(text: str) -> bytes: ...
@overload
def original_bytes(text: None) -> None: ...
def original_bytes(text: str | None) -> bytes | None:
    """Encode text as UTF-8, and restore the invalid bytes that Python escaped when it decoded the text."""
    return None if text is None else text.encode(errors="surrogateescape")


class ValuesCommand(TyperCommand):
    """Takes negative numbers as values and not as options, wherever they stand."""

    def parse_args(self, ctx: Any, args: list[str]) -> list[str]:
        return super().parse_args(ctx, self._numbers_last(args))

    def _numbers_last(self, args: list[str]) -> list[str]:
        """Move all values behind ``--`` if a negative number is among them."""
        taking = {name for param in self.params if not getattr(param, "is_flag", True) for name in param.opts}
        options: list[str] = []
        values: list[str] = []
        rest = iter(args)
        for arg in rest:
            if arg == "--":
                values += rest
            elif len(arg) > 1 and arg.startswith("-") and not _NUMBER.match(arg):
                options.append(arg)
                if arg in taking:
                    options += [value for value in [next(rest, None)] if value is not None]
            else:
                values.append(arg)
        return [*options, "--", *values] if any(map(_NUMBER.match, values)) else args
