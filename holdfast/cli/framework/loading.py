"""Imports the object that an argument of the form ``module:attribute`` names."""

from __future__ import annotations

import inspect
import traceback
from typing import Any

import typer

import holdfast
from holdfast.apply.importing import import_object


def load_object(reference: str) -> Any:
    """Return an attribute of a module, which may lie in the current folder.

    Raises:
        typer.BadParameter: the reference is malformed or names nothing, or the import fails.
    """
    try:
        return import_object(reference)
    except ValueError as error:
        raise typer.BadParameter(str(error)) from error


def load_client(target: str) -> holdfast.Client | holdfast.SyncClient:
    """Return the client that the target names, or that the target returns."""
    found = load_object(target.removesuffix("()"))
    if inspect.iscoroutinefunction(found):
        raise typer.BadParameter(f"{target} is async: define it with def, and await in the lifespan.")
    verb = "is"
    if _is_factory(found):
        try:
            found, verb = found(), "returns"
        except holdfast.HoldfastError:
            raise
        except Exception as error:
            traceback.print_exc()  # The fault is in the user's code, so the user needs the traceback.
            raise typer.BadParameter(f"calling {target} failed: {error!r}") from error
    if not isinstance(found, holdfast.Client | holdfast.SyncClient):
        raise typer.BadParameter(
            f"{target} {verb} a {type(found).__name__}, not a client from holdfast.connect or connect_sync. "
            "A factory must take no arguments and return a client."
        )
    return found


def _is_factory(found: Any) -> bool:
    try:
        inspect.signature(found).bind()
    except (TypeError, ValueError):
        return False
    return True
