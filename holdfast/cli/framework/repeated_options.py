"""Warns about an option that is given twice with different values, of which the last one counts."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from typer.core import TyperOption

from holdfast.cli.output.printing import note


def warn_of_repeats(command: Any) -> None:
    """Make every single-valued option of a command and its subcommands warn when a value is overridden."""
    for param in command.params:
        takes_choice = isinstance(param, TyperOption) and (not param.is_flag or param.secondary_opts)
        if takes_choice and not param.multiple and not param.count:
            # The class is replaced, because Typer builds the options and accepts no custom class for them.
            param.__class__ = _SingleValueOption
    for inner in getattr(command, "commands", {}).values():
        warn_of_repeats(inner)


def warn_overridden(option: str) -> None:
    """Say that an option's earlier value is ignored. The values are left out, because they may be secret."""
    note(f"warning: {option} is given more than once; the last value is used")


class _SingleValueOption(TyperOption):
    """Collects all values of an option from the command line, and uses the last one."""

    def add_to_parser(self, parser: Any, ctx: Any) -> None:
        if self.is_flag:
            for names, value in ((self.opts, True), (self.secondary_opts, False)):
                parser.add_option(obj=self, opts=names, dest=self.name, action="append_const", const=value)
        else:
            parser.add_option(obj=self, opts=self.opts, dest=self.name, action="append", nargs=self.nargs)

    def consume_value(self, ctx: Any, opts: Mapping[str, Any]) -> Any:
        values = opts.get(self.name) or [None]
        if len(set(values)) > 1 and not ctx.resilient_parsing:
            warn_overridden("/".join([self.opts[0], *self.secondary_opts]))
        return super().consume_value(ctx, {**opts, self.name: values[-1]})
