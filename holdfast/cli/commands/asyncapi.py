"""Defines ``holdfast asyncapi``, which writes an AsyncAPI document."""

from __future__ import annotations

import sys
from contextlib import redirect_stdout
from typing import Annotated

import typer

from holdfast.cli.framework.command import Session, command
from holdfast.cli.framework.loading import load_client
from holdfast.cli.output.printing import note
from holdfast.cli.output.results import Result


@command()
def asyncapi(
    session: Session,
    workers: Annotated[
        list[str] | None,
        typer.Argument(
            metavar="MODULE:CLIENT…",
            help="Clients with handlers, as for `holdfast run`. Default: describe the cluster.",
        ),
    ] = None,
    cluster: Annotated[
        bool, typer.Option("--cluster", help="Describe the cluster as well as the workers.")
    ] = False,
    title: Annotated[str, typer.Option(metavar="TEXT", help="The document's title.")] = "Events",
    api_version: Annotated[str, typer.Option(metavar="TEXT", help="The version of your API.")] = "1.0.0",
) -> Result:
    """Print an AsyncAPI 3 document in YAML: topics, their message types, and the groups that read them.

    The command imports each worker's module, which needs no broker.
    """
    from holdfast.cli.actions.asyncapi import Document, write_yaml

    document = Document()
    if cluster or not workers:
        session.call(lambda bus: document.add_cluster(bus, session.timeout))
    for worker in dict.fromkeys(workers or ()):
        with redirect_stdout(sys.stderr):  # What a module prints would spoil the document.
            handlers = load_client(worker).handlers
        if not handlers:
            note(f"{worker} has no handlers")
        for handler in handlers:
            document.add_handler(handler)
    result = document.as_dict(title, api_version)
    return Result(result, lambda: write_yaml(result, sys.stdout))
