"""Finds the handlers that an argument of ``include`` stands for."""

from __future__ import annotations

import inspect
import logging
import sys
from collections.abc import Collection, Iterator
from types import ModuleType

from holdfast.client.handlers.subscriber import MADE_AT_IMPORT, AnyHandler, Handler
from holdfast.errors import InvalidArgumentError

logger = logging.getLogger(__name__)


def handlers_in(source: AnyHandler | ModuleType, included: Collection[AnyHandler] = ()) -> list[AnyHandler]:
    """Return a single handler, or the handlers of a module. Raise ``InvalidArgumentError`` for none.

    Args:
        included: the handlers that the worker has already, and that need no warning.
    """
    if isinstance(source, Handler):
        found = [source]
    elif isinstance(source, ModuleType):
        found = list(dict.fromkeys(_defined_in(source)))
        _warn_of_left_out(source.__name__, {*found, *included})
        text = f"module {source.__name__} defines no handler: decorate functions with holdfast.subscriber()"
    else:
        found = []
        text = f"{source!r} is no handler: decorate it with subscriber(), or pass an imported module"
    if not found:
        raise InvalidArgumentError(text, metadata={"field": "handler"})
    for each in found:
        inner = inspect.unwrap(each.function, stop=inspect.iscoroutinefunction)
        if not each.signature.is_async and inspect.iscoroutinefunction(inner):
            logger.warning(
                "handler %s is async, but a decorator without async hides that, so it runs in a thread. "
                "Unless that decorator runs the coroutine, every call fails: give it an async wrapper",
                each.name,
            )
    return found


def _warn_of_left_out(package: str, taken: Collection[AnyHandler]) -> None:
    for module, (_, made) in list(MADE_AT_IMPORT.items()):
        if not f"{module}.".startswith(f"{package}."):
            continue
        advice = (
            "Give it a name of its own at the top level, and put subscriber() above all other decorators"
            if module == package
            else f"Import it in the package, or include {module} first"
        )
        for each in made:
            if each not in taken:
                text = "include(%s) leaves out handler %s of group %s. %s"
                logger.warning(text, package, each.name, each.options.group, advice)


def _defined_in(module: ModuleType) -> Iterator[AnyHandler]:
    for name, value in list(vars(module).items()):
        # The test avoids `isinstance`, which would evaluate lazy proxies such as Django's settings.
        if issubclass(type(value), Handler) and not _is_imported(value, module):
            if name == "_":
                logger.warning("module %s: only the last handler named _ is included", module.__name__)
            yield from (*value.stacked_on, value)


def _is_imported(handler: AnyHandler, module: ModuleType) -> bool:
    """Tell whether a handler belongs to another module. A package owns the handlers of its modules."""
    home = sys.modules.get(handler.__module__, module)
    is_inside = f"{home.__name__}.".startswith(f"{module.__name__}.")
    return not is_inside and any(value is handler for value in vars(home).values())
