"""Defines ``holdfast run``, which starts a worker."""

from __future__ import annotations

import sys
from functools import partial
from typing import Annotated, Literal

import typer

import holdfast
from holdfast.cli.framework.loading import load_client
from holdfast.cli.framework.options import CONTEXT
from holdfast.cli.framework.times import parse_seconds
from holdfast.cli.output.printing import note
from holdfast.text import shell
from holdfast.text.addresses import printable_addresses

_GRACE_SECONDS = 30.0


def run(
    target: Annotated[
        str,
        typer.Argument(
            metavar="MODULE:CLIENT",
            help="The client with the handlers, such as app:bus, or a function that returns it.",
        ),
    ],
    workers: Annotated[
        int, typer.Option(metavar="N", help="Run this many processes, and restart a process that ends.")
    ] = 1,
    reload: Annotated[
        bool, typer.Option("--reload", help="Restart when a Python file under the current folder changes.")
    ] = False,
    grace: Annotated[
        float,
        typer.Option(
            metavar="DURATION", parser=parse_seconds, help="How long handlers get to finish at shutdown."
        ),
    ] = _GRACE_SECONDS,
    health: Annotated[
        str | None,
        typer.Option(metavar="[HOST]:PORT", help="Serve /healthz for liveness and /readyz for readiness."),
    ] = None,
    log_level: Annotated[
        Literal["debug", "info", "warning", "error"],
        typer.Option(metavar="LEVEL", case_sensitive=False, help="One of debug, info, warning and error."),
    ] = "info",
    as_json: Annotated[bool, typer.Option("--json", help="Log one JSON object per line.")] = False,
    # Other commands take these two options, so a user who tries them here is told what works instead.
    addresses: Annotated[
        str,
        typer.Option(
            "--endpoint", "-e", metavar="ADDRESSES", help="Set HOLDFAST_ENDPOINTS instead.", hidden=True
        ),
    ] = "",
    context: Annotated[
        str, typer.Option("--context", metavar="NAME", help="Set HOLDFAST_CONTEXT instead.", hidden=True)
    ] = "",
) -> None:
    """Run the handlers of a program until Ctrl-C or SIGTERM.

    If the program configures logging when it is imported, that configuration stays. While no broker answers,
    the worker waits. The program's connect() chooses the cluster; if it names none, set HOLDFAST_ENDPOINTS or
    HOLDFAST_CONTEXT.

    Example: holdfast run app:bus --reload
    Example: holdfast run app:bus --workers 4 --health :8080
    """
    from holdfast.contexts.target import PROJECT
    from holdfast.integrations.running.command import run_reloading, run_worker
    from holdfast.integrations.running.logs import configure_logging
    from holdfast.integrations.running.probes import parse_health

    again = shell.command(
        "run",
        target,
        workers=None if workers == 1 else workers,
        reload=reload,
        grace=None if grace == _GRACE_SECONDS else str(grace).removesuffix(".0"),
        health=health,
        log_level=None if log_level == "info" else log_level,
        json=as_json,
    )
    if addresses or context:
        raise typer.BadParameter(_way_to_cluster(again, addresses, context or CONTEXT.get()))
    if CONTEXT.get():
        note(f"warning: --context is ignored: {_way_to_cluster(again, '', CONTEXT.get())}")
    if not reload:
        load = partial(_load, target)
        raise typer.Exit(
            run_worker(
                load,
                target,
                grace=grace,
                workers=workers,
                health=health,
                log_level=log_level,
                as_json=as_json,
            )
        )
    if workers != 1:
        raise typer.BadParameter("--reload runs one worker, so leave out --workers")
    options = ["--grace", str(grace), "--log-level", log_level, *(["--json"] if as_json else [])]
    if health is not None:
        parse_health(health)
        options += ["--health", health]
    configure_logging(log_level, as_json=as_json)
    function, before = "holdfast.cli.run.run", []
    if PROJECT.get() is not None:
        # Under `manage.py holdfast`, each new process has to load Django too.
        function, before = "django.core.management.execute_from_command_line", [sys.argv[0], "holdfast"]
    run_reloading(function, [*before, "run", target, *options], grace)


def _load(target: str) -> holdfast.Client | holdfast.SyncClient:
    from holdfast.cli.framework.pinning import advise_for

    bus = load_client(target)
    advise_for((bus._client if isinstance(bus, holdfast.SyncClient) else bus)._endpoints)
    return bus


def _way_to_cluster(command: str, addresses: str, context: str | None) -> str:
    chosen = {"HOLDFAST_CONTEXT": context, "HOLDFAST_ENDPOINTS": printable_addresses(addresses)}
    variables = " ".join(f"{name}={shell.quoted(value)}" for name, value in chosen.items() if value)
    return (
        "the program's connect() chooses a worker's cluster. If that call names none, use the environment: "
        f"`{variables} {command}`"
    )
