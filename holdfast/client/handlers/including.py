"""Finds the handlers that an argument of ``include`` stands for."""

from __future__ import annotations

import logging
import sys
from collections.abc import Iterator
from types import ModuleType

from holdfast.client.handlers.subscriber import AnyHandler, Handler
from holdfast.errors import InvalidArgumentError

logger = logging.getLogger(__name__)


def handlers_in(source: AnyHandler | ModuleType) -> list[AnyHandler]:
    """Return a single handler, or the handlers of a module. Raise ``InvalidArgumentError`` for none."""
    if isinstance(source, Handler):
        return [source]
    if not isinstance(source, ModuleType):
        text = f"{source!r} is no handler: decorate it with subscriber(), or pass an imported module"
    elif found := list(dict.fromkeys(_defined_in(source))):
        return found
    else:
        text = f"module {source.__name__} defines no handler: decorate functions with holdfast.subscriber()"
    raise InvalidArgumentError(text, metadata={"field": "handler"})


def _defined_in(module: ModuleType) -> Iterator[AnyHandler]:
    for name, value in list(vars(module).items()):
        # isinstance would evaluate lazy proxies, such as Django's settings.
        if issubclass(type(value), Handler) and not _is_imported(value, module):
            if name == "_":
                logger.warning("module %s: only the last handler named _ is included", module.__name__)
            yield from (*value.stacked_on, value)


def _is_imported(handler: AnyHandler, module: ModuleType) -> bool:
    """Tell whether a handler belongs to another module. A package owns the handlers of its modules."""
    home = sys.modules.get(handler.__module__, module)
    is_inside = f"{home.__name__}.".startswith(f"{module.__name__}.")
    return not is_inside and any(value is handler for value in vars(home).values())
