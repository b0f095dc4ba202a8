"""Declares the options that several commands share."""

from __future__ import annotations

import os
from contextvars import ContextVar
from enum import StrEnum
from typing import TYPE_CHECKING, Annotated, Literal

import typer

from holdfast.cli.framework.repeated_options import warn_overridden
from holdfast.cli.framework.times import parse_seconds, parsing
from holdfast.contexts.local_addresses import LOCAL
from holdfast.settings.groups import GROUP_SETTINGS
from holdfast.settings.topics import TOPIC_SETTINGS
from holdfast.text import places, sizes

if TYPE_CHECKING:
    from holdfast.contexts.target import Target

DEFAULT_ENDPOINTS = ",".join(LOCAL)
#: Stands for the addresses if the command line has no ``--endpoint``.
_NOT_GIVEN = ""
#: A command looks up its addresses several times, and gives this warning about them only once.
_WARNED: ContextVar[str] = ContextVar("warned", default="")
#: The value of ``--context``, which may stand before the command or behind it.
CONTEXT: ContextVar[str | None] = ContextVar("context", default=None)
#: The value of ``--endpoint``. A confirmation prompt uses it to name the cluster.
ENDPOINTS: ContextVar[str] = ContextVar("endpoints", default=_NOT_GIVEN)
#: The value of ``--replay``, which printed commands repeat.
REPLAY: ContextVar[str | None] = ContextVar("replay", default=None)
#: The cluster that a command has chosen before it imported the user's code, and the options that name it.
PINNED: ContextVar[tuple[Target, dict[str, str]] | None] = ContextVar("pinned", default=None)
#: Whether the running command works on the cluster that the environment's variables name.
CONNECTS = ContextVar("connects", default=False)


class PartitionBy(StrEnum):
    """Says where `holdfast import` takes a record's partition from."""

    EXPORT = "export"
    KEY = "key"


PriorityOption = Annotated[
    Literal["critical", "normal", "bulk"] | None,
    typer.Option("--priority", help=TOPIC_SETTINGS["priority"].help),
]
Attempts = Annotated[
    int | None,
    typer.Option(
        "--attempts", metavar="N", min=0, help=f"{GROUP_SETTINGS['retry.attempts'].help} 0 retries forever."
    ),
]
TimeBasis = Annotated[
    Literal["record", "append"] | None,
    typer.Option(
        "--time-basis",
        case_sensitive=False,
        help="Whether a time is an event time (record) or an append time (append). The default is append, "
        "but a time within imported history needs a choice.",
    ),
]
Yes = Annotated[bool, typer.Option("--yes", "-y", help="Do not ask for confirmation.")]
Topic = Annotated[str, typer.Argument(metavar="TOPIC", help="The name of the topic.")]
Group = Annotated[str, typer.Argument(metavar="GROUP", help="The name of the group.")]
Partitions = Annotated[
    list[int] | None,
    typer.Option("--partition", "-p", min=0, metavar="N", help="Use only this partition. May be repeated."),
]
GroupTopics = Annotated[
    list[str] | None,
    typer.Option(
        "--topic",
        "-t",
        metavar="TOPIC",
        help="Use only this topic. May be repeated. Default: all topics of the group.",
    ),
]
Headers = Annotated[
    list[str] | None,
    typer.Option(
        "--header", "-H", metavar="NAME=VALUE", help="Add this header to every record. May be repeated."
    ),
]
End = Annotated[
    str | None,
    typer.Option("--to", metavar="POSITION", help="Stop before this position. Default: the current end."),
]
Limit = Annotated[
    int | None, typer.Option("--limit", "-n", min=1, metavar="N", help="The maximum number of records.")
]
LastError = Annotated[
    str | None,
    typer.Option(
        "--last-error",
        metavar="KIND",
        help="Select records whose whole last error is this text, or of this kind. In a kind, # replaces "
        "each word with a digit, except status codes, and '*' stands for any quoted text.",
    ),
]
ErrorText = Annotated[
    str | None,
    typer.Option("--error", metavar="TEXT", help="Select records with this text in one of their errors."),
]
SkipRedriven = Annotated[
    bool | None,
    typer.Option(
        "--skip-redriven/--with-redriven",
        help="Leave out all copies that redrives published, or none. By default, a copy is left out if the "
        "topic still holds its original.",
    ),
]
StopAfter = Annotated[
    int | None, typer.Option("--limit", "-n", min=1, metavar="N", help="Stop after this many records.")
]
Json = Annotated[bool, typer.Option("--json", help="Print JSON, one object per line.")]


def _as_given(context: typer.Context, endpoints: str) -> str:
    CONNECTS.set(True)
    source = context.get_parameter_source("endpoints")
    ENDPOINTS.set(endpoints if source is not None and source.name == "COMMANDLINE" else _NOT_GIVEN)
    return ENDPOINTS.get()


def _remember_context(name: str) -> str:
    if name:
        if CONTEXT.get() not in (None, name):
            warn_overridden("--context")
        CONTEXT.set(name)
    return name


def _remember_replay(name: str | None) -> str | None:
    REPLAY.set(name)
    return name


Replay = Annotated[
    str | None,
    typer.Option(
        "--replay",
        metavar="REPLAY",
        help="Use the records of this named replay instead of the live records.",
        callback=_remember_replay,
    ),
]
ContextName = Annotated[
    str,
    typer.Option(
        "--context",
        metavar="NAME",
        help="Use the cluster that `holdfast context add` saved under this name.",
        callback=_remember_context,
    ),
]
Endpoints = Annotated[
    str,
    typer.Option(
        "--endpoint",
        "-e",
        envvar="HOLDFAST_ENDPOINTS",
        metavar="HOST:PORT[,…]",
        help="The address of one or more brokers of the cluster.",
        show_default=False,
        callback=_as_given,
    ),
]
Timeout = Annotated[
    float,
    typer.Option("--timeout", parser=parse_seconds, metavar="DURATION", help="Fail after this long."),
]


def find_target(endpoints: str) -> tuple[list[str], Target]:
    """Return the addresses to call and the credentials, from options, a project, variables or a context.

    Raises:
        ConfigurationError: there is no such context.
        typer.BadParameter: an address is invalid.
    """
    from holdfast.contexts.file import find
    from holdfast.contexts.target import PROJECT, Target

    given = Target(endpoints=None if endpoints == _NOT_GIVEN else endpoints)
    project = None if CONTEXT.get() else PROJECT.get()
    if pinned := PINNED.get():
        target, _ = pinned
    else:
        target = given.completed_by(project) if project else find(given, CONTEXT.get(), os.environ)
    found = target.endpoints or ""
    return split_endpoints(found if isinstance(found, str) else ",".join(found)), target


def split_endpoints(text: str) -> list[str]:
    """Return the usable addresses in the value of ``--endpoint``, and warn once of the others.

    Raises:
        typer.BadParameter: the text has no usable address.
    """
    from holdfast.cli.output.printing import note
    from holdfast.text.addresses import sort_addresses

    found = sort_addresses(text)
    if not found.usable:
        raise typer.BadParameter(found.problem, param_hint="'--endpoint'")
    if found.warning and found.warning != _WARNED.get():
        _WARNED.set(found.warning)
        note(f"warning: {found.warning}")
    return found.usable


def record_place(text: str, argument: str) -> places.Place:
    """Return the topic, partition and offset of ``orders[0]@17``.

    Raises:
        typer.BadParameter: the text is not a place.
    """
    with parsing(argument):
        return places.parse_place(text)


def parse_size(text: str, option: str) -> int:
    """Parse ``500MB``, ``64GiB`` or a plain number as bytes. All units are powers of 1024.

    Raises:
        typer.BadParameter: the text has another form.
    """
    with parsing(option):
        return sizes.parse_size(text)
