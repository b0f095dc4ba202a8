"""``holdfast cluster status | digest``: how the brokers are, and whether their replicas agree."""

from __future__ import annotations

from typing import Annotated

import typer

from holdfast.cli.commands.cluster_changes import register
from holdfast.cli.framework.options import DEFAULT_ENDPOINTS, Endpoints, Json, Timeout
from holdfast.cli.framework.times import parse_seconds
from holdfast.cli.output.printing import say
from holdfast.text.sizes import counted

app = typer.Typer(help="Inspect the cluster, and add or remove brokers.", no_args_is_help=True)
register(app)

_VERDICTS = {
    "equal": "equal",
    "differ": "they DIFFER",
    "busy": "idle partitions are equal; others are being written to, so retry",
}


@app.command("status")
def status(
    wait: Annotated[
        bool, typer.Option("--wait", help="Wait until every broker votes and has caught up.")
    ] = False,
    endpoints: Endpoints = DEFAULT_ENDPOINTS,
    timeout: Annotated[
        float | None,
        typer.Option(
            "--timeout",
            parser=parse_seconds,
            metavar="DURATION",
            help="Fail after this long. Default: 3s, or 5m with --wait.",
        ),
    ] = None,
    as_json: Json = False,
) -> None:
    """Show every broker, and how many more brokers may fail.

    The exit code is 1 if there is no leader, or if the brokers have different histories.
    """
    from holdfast.cli.actions.cluster_waiting import wait_until_ready
    from holdfast.cli.framework.session import with_unopened_client
    from holdfast.cli.output.cluster_health import (
        check_health,
        failures_line,
        level_line,
        status_dict,
        status_table,
        vacuum_line,
    )
    from holdfast.cli.output.printing import print_json, print_table
    from holdfast.errors import DeadlineExceededError
    from holdfast.operations.findings import of_copies
    from holdfast.operations.sites import of_sites, site_lines

    if wait:
        view, unready = with_unopened_client(
            endpoints, lambda bus: wait_until_ready(bus, timeout or 300.0, quiet=as_json, endpoints=endpoints)
        )
    else:
        view = with_unopened_client(endpoints, lambda bus: bus.cluster_health(timeout=timeout or 3.0))
        unready = ""
    if as_json:
        print_json(status_dict(view))
    else:
        print_table(*status_table(view))
        if view.may_fail is not None:
            say(failures_line(view.may_fail))
        if view.leader_id is not None:
            say(level_line(view.info))
        for line in site_lines(view):
            say(line)
        for finding in (*of_sites(view), *of_copies(view)):
            say(f"{finding.title}. {finding.advice}")
        if line := vacuum_line(view):
            say(line)
    check_health(view)
    if unready:
        raise DeadlineExceededError(f"the cluster did not become ready in time: {unready}")


@app.command("digest")
def digest(
    topic: Annotated[
        str, typer.Option("--topic", "-t", metavar="TOPIC", help="Compare only this topic.")
    ] = "",
    endpoints: Endpoints = DEFAULT_ENDPOINTS,
    timeout: Timeout = 10.0,
    as_json: Json = False,
) -> None:
    """Compare the brokers' copies of each partition.

    The exit code is 1 if the copies differ at the same log position.
    """
    from holdfast.cli.actions.digests import compare_replicas
    from holdfast.cli.framework.session import with_unopened_client
    from holdfast.cli.output.printing import print_json, print_table

    view = with_unopened_client(endpoints, lambda bus: compare_replicas(bus, topic, timeout))
    if as_json:
        print_json(view.as_dict())
    else:
        print_table(
            ["TOPIC", "PARTITION", "END", "DIGEST", "REPLICAS"],
            [[row.topic, row.partition, row.end_offset, row.shown(), row.verdict] for row in view.rows],
        )
        say(f"{counted(len(view.nodes), 'replica')} ({', '.join(view.nodes)}): {_VERDICTS[view.verdict]}")
    if view.verdict == "differ":
        raise typer.Exit(1)
