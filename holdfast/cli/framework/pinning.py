"""Keeps track of a command's cluster when the command imports the user's code, which may name another one."""

from __future__ import annotations

import os
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress

import typer

from holdfast.cli.framework.addressing import chosen_options
from holdfast.cli.framework.options import CONNECTS, CONTEXT, ENDPOINTS, PINNED, find_target
from holdfast.cli.output.printing import note
from holdfast.contexts.file import ContextFile, find_chosen, from_environment
from holdfast.contexts.target import PROJECT, Target
from holdfast.errors import ConfigurationError
from holdfast.text.addresses import printable_addresses, sort_addresses


@contextmanager
def keeping_cluster(endpoints: str) -> Iterator[None]:
    """Keep the cluster that the user has chosen, whichever variables the block sets.

    Those variables supply only what is missing. Under ``manage.py holdfast``, the project is loaded already.
    """
    before, options = dict(os.environ), chosen_options()
    given = Target(endpoints=endpoints or None)
    chosen = Target() if PROJECT.get() else find_chosen(given, CONTEXT.get(), before)
    yield
    if chosen.endpoints is None:
        return
    imported = {name: value for name, value in os.environ.items() if value and value != before.get(name)}
    variables, context = from_environment(imported), _context_of(imported)
    chosen = chosen.completed_by(variables)
    if options.keys() == {"--endpoint"}:  # One context never borrows the credentials of another.
        chosen = chosen.completed_by(context)
    PINNED.set((chosen, options))
    for name, other in ("HOLDFAST_ENDPOINTS", variables), ("HOLDFAST_CONTEXT", context):
        if name in imported and _addresses(other.endpoints).isdisjoint(_addresses(chosen.endpoints)):
            value = printable_addresses(imported[name]) if other is variables else imported[name]
            note(
                f"warning: the imported code sets {name} to {value!r}, but this command stays with "
                f"the cluster that you have chosen, at {printable_addresses(chosen.endpoints or ())}"
            )


def advise_for(endpoints: str | Sequence[str]) -> None:
    """Make printed commands reach a worker's cluster, which its program has chosen."""
    CONTEXT.set(None)  # A worker ignores --context.
    with suppress(ConfigurationError, typer.BadParameter):  # The program need not use the variables.
        if _addresses(endpoints).intersection(find_target("")[0]):
            CONNECTS.set(True)
            return
    ENDPOINTS.set(",".join(sorted(_addresses(endpoints))))


def _context_of(variables: Mapping[str, str]) -> Target:
    name = variables.get("HOLDFAST_CONTEXT")
    return ContextFile.of(os.environ).read().targets.get(name, Target()) if name else Target()


def _addresses(endpoints: str | Sequence[str] | None) -> set[str]:
    return set(sort_addresses(endpoints or ()).usable)
