"""Imports the object that an argument of the form ``module:attribute`` names."""

from __future__ import annotations

import importlib
import inspect
import os
import sys
import traceback
from operator import attrgetter
from typing import Any

import typer

import holdfast


def load_object(reference: str) -> Any:
    """Return an attribute of a module, which may lie in the current folder.

    Raises:
        typer.BadParameter: the reference is malformed or names nothing, or the import fails.
    """
    name, _, attribute = reference.partition(":")
    name = os.path.normpath(name).removesuffix(".py").replace(os.sep, ".")
    if not attribute or name.startswith("."):
        raise typer.BadParameter(f"{reference!r} is not of the form module:attribute")
    if os.getcwd() not in sys.path:
        sys.path.insert(0, os.getcwd())
    try:
        module = importlib.import_module(name)
    except Exception as error:
        if isinstance(error, ModuleNotFoundError) and f"{name}.".startswith(f"{error.name}."):
            raise typer.BadParameter(f"no module {name!r} is installed or in the current folder") from None
        traceback.print_exc()  # The fault is in the user's code, so the user needs its place.
        raise typer.BadParameter(f"importing {name!r} failed: {error!r}") from error
    try:
        return attrgetter(attribute)(module)
    except AttributeError:
        raise typer.BadParameter(f"module {name!r} has no attribute {attribute!r}") from None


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
            traceback.print_exc()  # The fault is in the user's code, so the user needs its place.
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
