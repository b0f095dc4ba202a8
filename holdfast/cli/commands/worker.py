"""Defines ``holdfast run``, which starts a worker."""

from __future__ import annotations

import logging
import math
import os
from contextvars import copy_context
from enum import StrEnum
from typing import Annotated

import typer

import holdfast
from holdfast.cli.framework.loading import load_client
from holdfast.cli.framework.times import parse_seconds
from holdfast.integrations.extras import needs_extra
from holdfast.text.log_format import JsonFormatter, TextFormatter

logger = logging.getLogger("holdfast.run")

#: After the grace, a reloaded worker has so many seconds to leave its groups before it is killed.
_LEAVE_SECONDS = 5


class Level(StrEnum):
    DEBUG = "debug"
    INFO = "info"
    WARNING = "warning"
    ERROR = "error"


def run(
    target: Annotated[
        str,
        typer.Argument(
            metavar="MODULE:CLIENT",
            help="The client with the handlers, such as app:bus, or a function that returns it.",
        ),
    ],
    reload: Annotated[
        bool, typer.Option("--reload", help="Restart when a Python file under the current folder changes.")
    ] = False,
    grace: Annotated[
        float,
        typer.Option(metavar="DURATION", parser=parse_seconds, help="How long calls may run after a signal."),
    ] = 30.0,
    health: Annotated[
        str | None,
        typer.Option(metavar="[HOST]:PORT", help="Serve /healthz for liveness and /readyz for readiness."),
    ] = None,
    log_level: Annotated[
        Level,
        typer.Option(metavar="LEVEL", case_sensitive=False, help="One of debug, info, warning and error."),
    ] = Level.INFO,
    as_json: Annotated[bool, typer.Option("--json", help="Log one JSON object per line.")] = False,
) -> None:
    """Run the handlers of a program until Ctrl-C or SIGTERM.

    If the program configures logging when it is imported, that configuration stays. While no broker answers,
    the worker waits.
    """
    import asyncio

    from holdfast.cli.actions.worker_probes import parse_health
    from holdfast.cli.actions.worker_start import WorkerStart

    address = None if health is None else parse_health(health)
    if reload:
        _configure_logging(log_level, as_json=as_json)
        options = ["--grace", str(grace), "--log-level", log_level.value, *(["--json"] if as_json else [])]
        _run_reloading(["run", target, *options, *(["--health", health] if health else [])], grace)
        return
    with WorkerStart(address) as start:
        # The program may yet configure logging. Until then, warnings have the format of the later lines.
        start.callback(setattr, logging, "lastResort", logging.lastResort)
        logging.lastResort = _log_handler(as_json=as_json)
        with start.waiting_for_brokers():
            bus = load_client(target)
        _configure_logging(log_level, as_json=as_json)
        logger.info("starting %s in process %d", target, os.getpid())
        if (port := start.serve()) is not None:
            logger.info("serving /healthz and /readyz on port %d", port)
        if isinstance(bus, holdfast.SyncClient):
            with start.waiting_for_brokers():
                start.bus = start.enter_context(bus)
            bus.run(grace=grace)
        else:
            runner = start.enter_context(asyncio.Runner())
            with start.waiting_for_brokers():
                start.bus = runner.run(bus.start(), context=copy_context())
            runner.run(_run_handlers(bus, grace))
    logger.info("stopped")


async def _run_handlers(bus: holdfast.Client, grace: float) -> None:
    async with bus:
        await bus.run(grace=grace)


def _log_handler(*, as_json: bool) -> logging.Handler:
    handler = logging.StreamHandler()
    handler.setFormatter(JsonFormatter() if as_json else TextFormatter())
    return handler


def _configure_logging(level: Level, *, as_json: bool) -> None:
    logging.basicConfig(level=level.name, handlers=[_log_handler(as_json=as_json)])
    logging.captureWarnings(capture=True)


def _run_reloading(arguments: list[str], grace: float) -> None:
    with needs_extra("reload"):
        from watchfiles import PythonFilter, run_process

    # Python would reuse the cached bytecode after an edit that keeps the file's size within one second.
    os.environ["PYTHONDONTWRITEBYTECODE"] = "1"
    run_process(
        os.getcwd(),
        target="holdfast.cli.run.run",
        args=(arguments,),
        watch_filter=PythonFilter(),
        sigint_timeout=math.ceil(grace) + _LEAVE_SECONDS,
        ignore_permission_denied=True,
    )
