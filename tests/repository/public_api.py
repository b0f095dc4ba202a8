"""Prints the exported names of the importable Holdfast as JSON, each with its parameters.

A test runs this file against each release, so it may use nothing that a release lacks.
"""

import importlib
import inspect
import json
from pathlib import Path

import holdfast

PACKAGES = "backup conditions inbox outbox testing integrations.arrow integrations.celery integrations.django"
MODULES = ["holdfast", "holdfast.integrations.webhooks", *(f"holdfast.{name}" for name in PACKAGES.split())]


def exists(module):
    # Imports are no proof, because an editable install supplies what the tree of a release lacks.
    path = Path(holdfast.__file__).parents[1].joinpath(*module.split("."))
    return path.is_dir() or path.with_suffix(".py").exists()


def parameters(thing):
    """Return the name, the kind and whether it has a default for each parameter, or None for a value."""
    try:
        found = inspect.signature(thing).parameters.values()
    except (TypeError, ValueError):
        return None
    return [(each.name, each.kind.name, each.default is not each.empty) for each in found]


def exported():
    for module in map(importlib.import_module, filter(exists, MODULES)):
        for name in getattr(module, "__all__", ()):
            thing = getattr(module, name)
            yield f"{module.__name__}.{name}", parameters(thing)
            for member in dir(thing) if isinstance(thing, type) else ():
                if not member.startswith("_"):
                    yield f"{module.__name__}.{name}.{member}", parameters(getattr(thing, member, None))
    if exists("holdfast.headers"):
        for name in dir(importlib.import_module("holdfast.headers")):
            if name.isupper() and not name.startswith("_"):
                yield f"holdfast.headers.{name}", None


if __name__ == "__main__":
    print(json.dumps(dict(exported())))
