"""Defines ``holdfast context``, which saves the addresses and credentials of clusters under names."""

from __future__ import annotations

import os
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

import typer

from holdfast.cli.framework.command import command
from holdfast.cli.framework.credential_paths import parse_credential_path
from holdfast.cli.framework.options import find_target, split_endpoints
from holdfast.cli.output.results import Note, Result, Table
from holdfast.errors import FailedPreconditionError
from holdfast.text.addresses import printable_addresses
from holdfast.text.secret_values import looks_like_secret

if TYPE_CHECKING:
    from holdfast.contexts.file import ContextFile
    from holdfast.contexts.target import Target

app = typer.Typer(
    help="Save the addresses and credentials of clusters under names.",
    no_args_is_help=True,
)

Name = Annotated[str, typer.Argument(metavar="NAME", help="The name of the context.")]


@command(app, "add")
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
        ),
    ],
    certificate: Annotated[
        Path | None,
        typer.Option(
            metavar="FOLDER",
            parser=parse_credential_path,
            help="A folder with ca.crt, tls.crt and tls.key, as `holdfast security` creates it.",
        ),
    ] = None,
    ca: Annotated[
        Path | None,
        typer.Option(
            metavar="FILE", parser=parse_credential_path, help="The cluster's CA certificate, for TLS."
        ),
    ] = None,
    cert: Annotated[
        Path | None, typer.Option(metavar="FILE", parser=parse_credential_path, help="Your certificate.")
    ] = None,
    key: Annotated[
        Path | None,
        typer.Option(metavar="FILE", parser=parse_credential_path, help="The private key for --cert."),
    ] = None,
    token_file: Annotated[
        Path | None,
        typer.Option(
            "--token-file",
            metavar="FILE",
            parser=parse_credential_path,
            help="A file with your token, instead of a certificate.",
        ),
    ] = None,
    replace: Annotated[
        bool, typer.Option("--replace", help="Replace an existing context of this name.")
    ] = False,
    in_use: Annotated[bool, typer.Option("--use", help="Also make this the default for commands.")] = False,
) -> Result:
    """Save a cluster's addresses and credentials under a name.

    The context stores the paths of the files, and does not copy them.
    """
    from holdfast import ClientOptions
    from holdfast.contexts.credential_files import read_credentials
    from holdfast.contexts.target import Target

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
    facts = _as_dict(target, name=name, current=contexts.current == name)
    if in_use:
        return Result(facts, notes=_override_notes())
    advice = f"use it by `holdfast context use {name}`, --context {name} or HOLDFAST_CONTEXT={name}"
    return Result(facts, Note(f"added; {advice}"))


@command(app, "use")
def use(
    name: Annotated[str, typer.Argument(metavar="[NAME]", help="The name of the context.")] = "",
    none: Annotated[bool, typer.Option("--none", help="Use the brokers on this machine again.")] = False,
) -> Result:
    """Set the default context for commands. Programs and `holdfast run` need HOLDFAST_CONTEXT."""
    if bool(name) is none:
        raise typer.BadParameter("give a name, or --none.", param_hint="'NAME'")
    with _file().change() as contexts:
        if name:
            contexts.get(name)
        contexts.current = name
    return Result({"current": name or None}, notes=_override_notes())


@command(app, "list")
def list_contexts() -> Result:
    """List the contexts. A * marks the default context."""
    contexts = _file().read()
    targets = sorted(contexts.targets.items())
    facts = [_as_dict(target, name=name, current=name == contexts.current) for name, target in targets]
    rows = [
        ["*" * (name == contexts.current), name, printable_addresses(it.endpoints or ()), _shown(it)]
        for name, it in targets
    ]
    return Result(facts, Table(["", "NAME", "BROKERS", "CREDENTIALS"], rows))


@command(app, "show")
def show(
    name: Annotated[
        str,
        typer.Argument(
            metavar="[NAME]",
            help="The name of the context. Default: the settings that a command would use now.",
        ),
    ] = "",
) -> Result:
    """Show the addresses and credentials of a context."""
    if name:
        found = _as_dict(_file().read().get(name))
    else:
        addresses, target = find_target("")
        found = _as_dict(target) | {"endpoints": ",".join(addresses)}
    return Result(found, (f"{what:<11}{value}" for what, value in found.items()))


@command(app, "remove")
def remove(name: Name) -> Result:
    """Remove a context. Its certificate and token files are not deleted."""
    with _file().change() as contexts:
        contexts.remove(name)
    return Result({"removed": name})


def _override_notes() -> list[str]:
    """Return a note about the first variable that overrides the default context, if one is set."""
    variables = [each for each in ("HOLDFAST_CONTEXT", "HOLDFAST_ENDPOINTS") if os.environ.get(each)]
    return [f"{each} is set in this shell, and overrides the default context" for each in variables[:1]]


def _file() -> ContextFile:
    from holdfast.contexts.file import ContextFile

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
    if target.endpoints:
        found["endpoints"] = printable_addresses(target.endpoints)
    found |= {name: "*** (no path)" for name in names[1:] if looks_like_secret(found.get(name))}
    return found | ({"token": "from the environment"} if target.token else {})
