"""Refuses an option that is given twice with different values, where Typer would keep only the last."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import typer
from typer.core import TyperOption


def refuse_repeats(command: Any) -> None:
    """Make every single-valued option of a command and its subcommands refuse a second, different value."""
    for param in command.params:
        takes_choice = isinstance(param, TyperOption) and (not param.is_flag or param.secondary_opts)
        if takes_choice and not param.multiple and not param.count:
            # Typer builds the options itself, and takes no class for them.
            param.__class__ = _SingleValueOption
    for inner in getattr(command, "commands", {}).values():
        refuse_repeats(inner)


def given_twice(first: object, second: object, option: str | None = None) -> typer.BadParameter:
    """Return the error for two values where only one can count."""
    return typer.BadParameter(
        f"it takes one value, but {first!r} and {second!r} are given.",
        param_hint=None if option is None else f"'{option}'",
    )


class _SingleValueOption(TyperOption):
    """Collects all values of an option from the command line, and accepts them only if they are equal."""

    def add_to_parser(self, parser: Any, ctx: Any) -> None:
        if self.is_flag:
            for names, value in ((self.opts, True), (self.secondary_opts, False)):
                parser.add_option(obj=self, opts=names, dest=self.name, action="append_const", const=value)
        else:
            parser.add_option(obj=self, opts=self.opts, dest=self.name, action="append", nargs=self.nargs)

    def consume_value(self, ctx: Any, opts: Mapping[str, Any]) -> Any:
        values = list(dict.fromkeys(opts.get(self.name) or [None]))
        if len(values) > 1 and not ctx.resilient_parsing:
            if self.is_flag:
                raise typer.BadParameter(f"give {self.opts[0]} or {self.secondary_opts[0]}, not both.")
            raise given_twice(values[0], values[1])
        return super().consume_value(ctx, {**opts, self.name: values[0]})
