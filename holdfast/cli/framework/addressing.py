"""Makes a printed command reach the cluster and the named replay that the user is working on."""

from __future__ import annotations

import os
import re
from collections.abc import Callable, Sequence
from typing import Any

from holdfast.cli.framework.options import CONNECTS, CONTEXT, ENDPOINTS, PINNED, REPLAY
from holdfast.text.addresses import printable_addresses
from holdfast.text.shell import quoted

#: Brokers of all releases introduce a command that the caller may not run with these words.
_FOR_ADMINISTRATOR = re.compile(r"[Aa]n administrator can [a-z ]+: $")


def addressed(tree_of: Callable[[str], Any], words: Sequence[str], before: str) -> str | None:
    """Return a printed command with the user's way to the cluster, or None if it needs none.

    Args:
        tree_of: returns a tree of commands that includes the one of this name.
        words: the command's words after `holdfast`, with their quotes.
        before: the text that precedes the command.
    """
    from holdfast.contexts.target import LAUNCHER

    launcher, chosen, replay = LAUNCHER.get(), chosen_options(), REPLAY.get()
    if not (launcher or chosen or replay):
        return None
    if _FOR_ADMINISTRATOR.search(before) and (launcher or "--context" in chosen):
        # The user's context or project has the credentials that the brokers have just refused.
        chosen = {"--context": "ADMIN_CONTEXT"}
    command, arguments = resolve(tree_of(words[0]), words)
    if is_name(command, arguments) or not any(each.name == "endpoints" for each in command.params):
        return None
    # After `--`, an option would be read as an argument.
    end = words.index("--") if "--" in words else len(words)
    named = {word.partition("=")[0] for word in words[:end]}
    if "--context" in named:
        chosen = {}
    elif named & {"--endpoint", "-e"}:
        chosen.pop("--endpoint", None)  # The context stays, because it has the credentials.
    if replay and "--replay" not in named and any("--replay" in each.opts for each in command.params):
        chosen = {"--replay": replay} | chosen
    program, options = launcher or (("holdfast",), ())
    options = (*options, *(word for option in chosen.items() for word in option))
    return " ".join([*map(quoted, program), *words[:end], *map(quoted, options), *words[end:]])


def chosen_options() -> dict[str, str]:
    """Return the options that name the cluster which the user has chosen, by option or by variable."""
    from holdfast.contexts.target import PROJECT

    if pinned := PINNED.get():
        _, options = pinned
        return dict(options)
    context, endpoints = CONTEXT.get(), ENDPOINTS.get()
    # As in `find_target`, the variables yield to --context and to a Django project. The advice of a command
    # that calls no cluster, such as `up`, is not about the variables' cluster.
    if CONNECTS.get() and context is None and PROJECT.get() is None:
        context = os.environ.get("HOLDFAST_CONTEXT")
        endpoints = endpoints or os.environ.get("HOLDFAST_ENDPOINTS", "")
    endpoints = printable_addresses(endpoints)
    return {name: value for name, value in (("--context", context), ("--endpoint", endpoints)) if value}


def resolve(tree: Any, words: Sequence[str]) -> tuple[Any, Sequence[str]]:
    """Return the command or the group that the first words name, and the remaining words."""
    command = tree
    while words and hasattr(command, "commands"):
        if words[0] in command.commands:
            command, words = command.commands[words[0]], words[1:]
        elif default := getattr(command, "default_command", None):
            command = command.commands[default]
        else:
            break
    return command, words


def is_name(command: Any, arguments: Sequence[str]) -> bool:
    """Tell whether a text only names a command, so that it cannot be run."""
    return hasattr(command, "commands") or (not arguments and any(each.required for each in command.params))
