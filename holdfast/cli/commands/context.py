"""``holdfast context …``: names for clusters, with what is needed to speak to them."""

from __future__ import annotations

import os
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

import typer

from holdfast.cli.framework.options import Json, find_target, split_endpoints
from holdfast.cli.output.printing import note, print_json, print_table, say
from holdfast.errors import FailedPreconditionError

if TYPE_CHECKING:
    from holdfast.common.contexts import ContextFile
    from holdfast.common.target import Target

app = typer.Typer(
    help="Save the addresses and credentials of clusters under names.",
    no_args_is_help=True,
)

Name = Annotated[str, typer.Argument(metavar="NAME", help="The name of the context.", show_default=False)]


@app.command("add")
def add(
    name: Name,
    brokers: Annotated[
        str,
        typer.Option(
            "--endpoint",
            "-e",
            metavar="HOST:PORT[,…]",
            help="The address of one or more brokers. By default, the port for certificates is the plain "
            "port + 3, and the port for tokens is the plain port + 2.",
            show_default=False,
        ),
    ],
    certificate: Annotated[
        Path | None,
        typer.Option(
            metavar="FOLDER",
            help="A folder with ca.crt, tls.crt and tls.key, as `holdfast security` creates it.",
            show_default=False,
        ),
    ] = None,
    ca: Annotated[
        Path | None,
        typer.Option(metavar="FILE", help="The cluster's CA certificate, for TLS.", show_default=False),
    ] = None,
    cert: Annotated[
        Path | None, typer.Option(metavar="FILE", help="Your certificate.", show_default=False)
    ] = None,
    key: Annotated[
        Path | None, typer.Option(metavar="FILE", help="The private key for --cert.", show_default=False)
    ] = None,
    token_file: Annotated[
        Path | None,
        typer.Option(
            "--token-file",
            metavar="FILE",
            help="A file with your token, instead of a certificate.",
            show_default=False,
        ),
    ] = None,
    replace: Annotated[
        bool, typer.Option("--replace", help="Replace an existing context of this name.")
    ] = False,
    in_use: Annotated[bool, typer.Option("--use", help="Also make this context the default.")] = False,
    as_json: Json = False,
) -> None:
    """Save a cluster's addresses and credentials under a name.

    The context stores the paths of the files, and does not copy them.
    """
    from holdfast import ClientOptions
    from holdfast.common.credential_files import read_credentials
    from holdfast.common.target import Target

    if certificate is not None:
        if any((cert, key, token_file)):
            raise typer.BadParameter(
                "it cannot be combined with --cert, --key or --token-file.", param_hint="'--certificate'"
            )
        ca, cert, key = ca or certificate / "ca.crt", certificate / "tls.crt", certificate / "tls.key"
    files = {"ca": ca, "cert": cert, "key": key, "token_file": token_file}
    whole = {what: str(file.expanduser().absolute()) for what, file in files.items() if file is not None}
    target = Target(endpoints=",".join(split_endpoints(brokers)), **whole)
    # Both calls raise an error if a client could not use the files.
    ClientOptions(**target.security)
    read_credentials(**{what: Path(whole[what]) if what in whole else None for what in files})
    with _file().change() as contexts:
        if name in contexts.targets and not replace:
            raise FailedPreconditionError(f"context {name!r} already exists; --replace replaces it")
        contexts.add(name, target)
        if in_use:
            contexts.current = name
    if as_json:
        print_json(_as_dict(target, name=name, current=contexts.current == name))
    if in_use:
        _say_what_goes_before()
    elif not as_json:
        note(f"added; use it by `holdfast context use {name}`, --context {name} or HOLDFAST_CONTEXT={name}")


@app.command("use")
def use(
    name: Annotated[
        str, typer.Argument(metavar="[NAME]", help="The name of the context.", show_default=False)
    ] = "",
    none: Annotated[bool, typer.Option("--none", help="Use the brokers on this machine again.")] = False,
    as_json: Json = False,
) -> None:
    """Set the default context for commands and programs."""

    if bool(name) is none:
        raise typer.BadParameter("give a name, or --none.", param_hint="'NAME'")
    with _file().change() as contexts:
        if name:
            contexts.get(name)
        contexts.current = name
    if as_json:
        print_json({"current": name or None})
    _say_what_goes_before()


@app.command("list")
def list_contexts(as_json: Json = False) -> None:
    """List the contexts. A * marks the default context."""

    contexts = _file().read()
    rows = sorted(contexts.targets.items())
    if as_json:
        for name, target in rows:
            print_json(_as_dict(target, name=name, current=name == contexts.current))
        return
    print_table(
        ["", "NAME", "BROKERS", "CREDENTIALS"],
        [["*" * (name == contexts.current), name, target.endpoints, _shown(target)] for name, target in rows],
    )


@app.command("show")
def show(
    name: Annotated[
        str,
        typer.Argument(
            metavar="[NAME]",
            help="The name of the context. Default: the settings that a command would use now.",
            show_default=False,
        ),
    ] = "",
    as_json: Json = False,
) -> None:
    """Show the addresses and credentials of a context."""

    if name:
        found = _as_dict(_file().read().get(name))
    else:
        addresses, target = find_target("")
        found = _as_dict(target) | {"endpoints": ",".join(addresses)}
    if as_json:
        print_json(found)
        return
    for what, value in found.items():
        say(f"{what:<11}{value}")


@app.command("remove")
def remove(name: Name, as_json: Json = False) -> None:
    """Remove a context. Its certificate and token files are not deleted."""
    with _file().change() as contexts:
        contexts.remove(name)
    if as_json:
        print_json({"removed": name})


def _say_what_goes_before() -> None:

    if around := [each for each in ("HOLDFAST_CONTEXT", "HOLDFAST_ENDPOINTS") if os.environ.get(each)]:
        note(f"{around[0]} is set in this shell, and overrides the default context")


def _file() -> ContextFile:
    from holdfast.common.contexts import ContextFile

    return ContextFile.of(os.environ)


def _shown(target: Target) -> str:
    if target.cert:
        return "certificate"
    if target.token or target.token_file:
        return "token"
    return "nothing" if target.ca else "nothing, in plain text"


def _as_dict(target: Target, **more: Any) -> dict[str, Any]:
    names = ("endpoints", "ca", "cert", "key", "token_file")
    found = more | {name: str(value) for name in names if (value := getattr(target, name))}
    return found | ({"token": "from the environment"} if target.token else {})
