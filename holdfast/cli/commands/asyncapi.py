"""Defines ``holdfast asyncapi``, which writes an AsyncAPI document."""

from __future__ import annotations

import sys
from contextlib import redirect_stdout
from typing import Annotated

import typer

from holdfast.cli.framework.loading import load_client
from holdfast.cli.framework.options import DEFAULT_ENDPOINTS, Endpoints, Json, Timeout
from holdfast.cli.output.printing import note, print_json


def asyncapi(
    workers: Annotated[
        list[str] | None,
        typer.Argument(
            metavar="MODULE:CLIENT…",
            help="Clients with handlers, as for `holdfast run`. Without one, the cluster is described.",
        ),
    ] = None,
    cluster: Annotated[
        bool, typer.Option("--cluster", help="Describe the cluster as well as the workers.")
    ] = False,
    title: Annotated[str, typer.Option(metavar="TEXT", help="The document's title.")] = "Events",
    api_version: Annotated[str, typer.Option(metavar="TEXT", help="The version of your API.")] = "1.0.0",
    endpoints: Endpoints = DEFAULT_ENDPOINTS,
    timeout: Timeout = 10.0,
    as_json: Json = False,
) -> None:
    """Print an AsyncAPI 3 document in YAML: topics, their message types, and the groups that read them.

    A worker's module is imported, and needs no broker.
    """
    from holdfast.cli.actions.asyncapi import Document, write_yaml
    from holdfast.cli.framework.session import with_client

    document = Document()
    if cluster or not workers:
        with_client(endpoints, lambda bus: document.add_cluster(bus, timeout))
    for worker in dict.fromkeys(workers or ()):
        with redirect_stdout(sys.stderr):  # What a module prints would spoil the document.
            handlers = load_client(worker).handlers
        if not handlers:
            note(f"{worker} has no handlers")
        for handler in handlers:
            document.add_handler(handler)
    result = document.as_dict(title, api_version)
    if as_json:
        print_json(result)
    else:
        write_yaml(result, sys.stdout)
