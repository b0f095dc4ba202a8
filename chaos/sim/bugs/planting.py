"""Plants bugs: replaces public parts of the product with faulty ones for the length of a run."""

from __future__ import annotations

import inspect
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager
from typing import Any, NamedTuple


class Planted(NamedTuple):
    """A planted bug outside the engine: its careless parts are in place while the context is open."""

    name: str
    summary: str
    planted: Callable[[], AbstractContextManager[None]]


@contextmanager
def replaced(owner: Any, name: str, value: Any) -> Iterator[None]:
    """Replace ``owner.name`` with ``value`` while the context is open.

    An attribute that only instances have can be replaced with a property, if its class annotates it.

    Raises:
        ValueError: the name is private, so its owner is free to change what it means.
        AttributeError: there is no such name, so nothing would be planted.
    """
    if name.startswith("_") and not (name.startswith("__") and name.endswith("__")):
        raise ValueError(f"{owner.__name__}.{name} is private: give the planted bug a public seam")
    if not hasattr(owner, name) and name not in inspect.get_annotations(owner):
        raise AttributeError(f"{owner.__name__}.{name} does not exist: was it renamed?")
    inherited = name not in vars(owner)
    before = vars(owner).get(name)
    setattr(owner, name, value)
    try:
        yield
    finally:
        if inherited:
            delattr(owner, name)
        else:
            setattr(owner, name, before)


@contextmanager
def together(*parts: AbstractContextManager[None]) -> Iterator[None]:
    """Put several replacements in place at once."""
    with ExitStack() as stack:
        for part in parts:
            stack.enter_context(part)
        yield
