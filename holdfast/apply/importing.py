"""Imports the object that a reference of the form ``module:attribute`` names."""

from __future__ import annotations

import importlib
import os
import sys
import traceback
from operator import attrgetter
from typing import Any


def import_object(reference: str) -> Any:
    """Return an attribute of a module, which may lie in the current folder.

    Raises:
        ValueError: the reference is malformed or names nothing, or the import fails.
    """
    name, _, attribute = reference.partition(":")
    name = os.path.normpath(name).removesuffix(".py").replace(os.sep, ".")
    if not attribute or name.startswith("."):
        raise ValueError(f"{reference!r} is not of the form module:attribute")
    if os.getcwd() not in sys.path:
        sys.path.insert(0, os.getcwd())
    try:
        module = importlib.import_module(name)
    except Exception as error:
        if isinstance(error, ModuleNotFoundError) and f"{name}.".startswith(f"{error.name}."):
            raise ValueError(f"no module {name!r} is installed or in the current folder") from None
        traceback.print_exc()  # The fault is in the user's code, so the user needs the traceback.
        needs_django = type(error).__name__ in ("AppRegistryNotReady", "ImproperlyConfigured")
        advice = "; to load Django first, run `manage.py holdfast` with these arguments" * needs_django
        raise ValueError(f"importing {name!r} failed: {error!r}{advice}") from error
    try:
        return attrgetter(attribute)(module)
    except AttributeError:
        raise ValueError(f"module {name!r} has no attribute {attribute!r}") from None
