"""Lets options and commands with the same meaning accept the same names everywhere."""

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
_VERBS = {"describe": "show", "show": "describe", "unpause": "resume"}


def add_synonyms(command: Any) -> None:
    """Give the options of a command and its subcommands their other names, unless those are taken."""
    taken = {name for option in command.params for name in option.opts}
    times = [option for option in command.params if option.metavar in ("POSITION", "TIME")]
    # Add these synonyms only if the command has a start. In a seek, --to is the target, not a window's end.
    if any(option.opts[0] in _START for option in times):
        _extend(times, (_START, _END), taken)
    _extend(command.params, _OTHERS, taken)
    if commands := getattr(command, "commands", None):
        # Only the look-up knows the other verb, so that the help lists each command once.
        command.get_command = lambda _context, name: commands.get(name) or commands.get(_VERBS.get(name))
        for inner in commands.values():
            add_synonyms(inner)


def _extend(options: list[Any], synonyms: tuple[tuple[str, ...], ...], taken: set[str]) -> None:
    for option in options:
        for names in synonyms:
            if option.opts[0] in names:
                option.opts = [*option.opts, *(name for name in names if name not in taken)]
                taken.update(names)
