"""Lets options with the same meaning accept the same names in every command."""

from __future__ import annotations

from typing import Any

_START = ("--from", "--start", "--since")
_END = ("--to", "--end", "--until")
_OTHERS = (
    ("--topic", "-t"),
    ("--group", "-g"),
    ("--partition", "-p"),
    ("--offset", "-o"),
    ("--key", "-k"),
    ("--limit", "-n"),
    ("--follow", "--watch", "-f", "-w"),
)


def add_synonyms(command: Any) -> None:
    """Give the options of a command and its subcommands their other names, unless those are taken."""
    taken = {name for option in command.params for name in option.opts}
    times = [option for option in command.params if option.metavar in ("POSITION", "TIME")]
    # Add these synonyms only if the command has a start. In a seek, --to is the target, not a window's end.
    if any(option.opts[0] in _START for option in times):
        _extend(times, (_START, _END), taken)
    _extend(command.params, _OTHERS, taken)
    for inner in getattr(command, "commands", {}).values():
        add_synonyms(inner)


def _extend(options: list[Any], synonyms: tuple[tuple[str, ...], ...], taken: set[str]) -> None:
    for option in options:
        for names in synonyms:
            if option.opts[0] in names:
                option.opts = [*option.opts, *(name for name in names if name not in taken)]
                taken.update(names)
