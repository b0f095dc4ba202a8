"""Prints the exported names of the importable Holdfast as JSON, each with its parameters.

A test also runs this file against the last release.
"""

import importlib
import inspect
import json

import holdfast.headers

PACKAGES = "backup conditions inbox outbox testing integrations.arrow integrations.celery integrations.django"
MODULES = ["holdfast", "holdfast.integrations.webhooks", *(f"holdfast.{name}" for name in PACKAGES.split())]


def parameters(thing):
    """Return the name, the kind and whether it has a default for each parameter, or None for a value."""
    try:
        found = inspect.signature(thing).parameters.values()
    except TypeError, ValueError:
        return None
    return [(each.name, each.kind.name, each.default is not each.empty) for each in found]


def exported():
    for module in map(importlib.import_module, MODULES):
        for name in getattr(module, "__all__", ()):
            thing = getattr(module, name)
            yield f"{module.__name__}.{name}", parameters(thing)
            for member in dir(thing) if isinstance(thing, type) else ():
                if not member.startswith("_"):
                    yield f"{module.__name__}.{name}.{member}", parameters(getattr(thing, member, None))
    for name in dir(holdfast.headers):
        if name.isupper() and not name.startswith("_"):
            yield f"holdfast.headers.{name}", None


if __name__ == "__main__":
    print(json.dumps(dict(exported())))
