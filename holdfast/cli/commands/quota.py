"""``holdfast quota``: how much each identity may publish."""

from __future__ import annotations

from dataclasses import asdict
from typing import Annotated, Any

import typer

from holdfast.cli.framework.options import DEFAULT_ENDPOINTS, Endpoints, Json, Timeout, parse_size
from holdfast.cli.output.printing import note, print_json, print_table, say

app = typer.Typer(no_args_is_help=True, help="Limit how much each identity may publish.")

Identity = Annotated[
    str,
    typer.Argument(
        metavar="IDENTITY",
        help="The name in a certificate or token, or 'anonymous'. '*' means every identity without its "
        "own quota.",
    ),
]
Topic = Annotated[
    str,
    typer.Option(
        "--topic",
        metavar="TOPIC",
        help="The topic that the quota applies to. Default: all topics.",
        show_default=False,
    ),
]
_TIMEOUT = 10.0


@app.command("set")
def set_quota(
    identity: Identity,
    topic: Topic = "",
    size: Annotated[
        str | None,
        typer.Option(
            "--bytes", metavar="SIZE", help="The maximum number of published bytes per second, such as 10MiB."
        ),
    ] = None,
    requests: Annotated[
        int,
        typer.Option(
            "--requests",
            min=0,
            metavar="N",
            help="The maximum number of publish requests per second. 0 means no limit.",
        ),
    ] = 0,
    streams: Annotated[
        int,
        typer.Option(
            "--streams",
            min=0,
            metavar="N",
            help="The maximum number of open publish streams. 0 means no limit.",
        ),
    ] = 0,
    endpoints: Endpoints = DEFAULT_ENDPOINTS,
    timeout: Timeout = _TIMEOUT,
    as_json: Json = False,
) -> None:
    """Set or replace a quota. Each broker enforces it separately.

    Example: holdfast quota set billing --bytes 10MiB --requests 1000
    """
    most = 0 if size is None else parse_size(size, "--bytes")
    if not (most or requests or streams):
        raise typer.BadParameter(
            "nothing to set: give --bytes, --requests or --streams above 0. "
            "To forbid publishing, use `holdfast auth disallow`."
        )
    from holdfast import Quota
    from holdfast.cli.framework.session import with_client
    from holdfast.text.sizes import human_bytes

    async def replace(bus: Any) -> None:
        before = [
            old for old in await bus.quotas(timeout=timeout) if (old.identity, old.topic) == (identity, topic)
        ]
        await bus.set_quota(
            identity,
            topic,
            bytes_per_second=most,
            requests_per_second=requests,
            streams=streams,
            timeout=timeout,
        )
        for old in before:
            for option, was, now in (
                ("--bytes", old.bytes_per_second, most),
                ("--requests", old.requests_per_second, requests),
                ("--streams", old.streams, streams),
            ):
                if was and not now:
                    note(f"removed the limit {option} {was}: `quota set` replaces the whole quota")

    with_client(endpoints, replace)
    if as_json:
        print_json(asdict(Quota(identity, topic, most, requests, streams)))
    else:
        limits = (
            f"{human_bytes(most) if most else 'any number of bytes'} and {requests or 'any number of'} "
            f"requests a second, {streams or 'any number of'} streams"
        )
        say(f"{identity} may publish {limits}" + (f", to {topic}" if topic else ""))


@app.command("remove")
def remove(
    identity: Identity,
    topic: Topic = "",
    endpoints: Endpoints = DEFAULT_ENDPOINTS,
    timeout: Timeout = _TIMEOUT,
    as_json: Json = False,
) -> None:
    """Remove a quota."""
    from holdfast.cli.framework.session import with_client

    with_client(endpoints, lambda bus: bus.remove_quota(identity, topic, timeout=timeout))
    if as_json:
        print_json({"identity": identity, "topic": topic})
    else:
        say(f"{identity} no longer has its own quota" + (f" for {topic}" if topic else ""))


@app.command("list")
def list_quotas(
    endpoints: Endpoints = DEFAULT_ENDPOINTS, timeout: Timeout = _TIMEOUT, as_json: Json = False
) -> None:
    """List the quotas."""
    from holdfast.cli.framework.session import with_client
    from holdfast.text.sizes import human_bytes

    quotas = with_client(endpoints, lambda bus: bus.quotas(timeout=timeout))
    if as_json:
        print_json({"quotas": quotas})
    elif quotas:
        print_table(
            ["IDENTITY", "TOPIC", "BYTES/S", "REQUESTS/S", "STREAMS"],
            [
                [
                    quota.identity,
                    quota.topic or "all",
                    human_bytes(quota.bytes_per_second) if quota.bytes_per_second else "",
                    quota.requests_per_second or "",
                    quota.streams or "",
                ]
                for quota in quotas
            ],
        )
    else:
        note("no quotas; set one: holdfast quota set IDENTITY --bytes 10MiB")
