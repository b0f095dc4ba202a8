"""Defines the decorator that turns a function into a command."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Coroutine, Sequence
from dataclasses import dataclass
from functools import cached_property
from inspect import Parameter, Signature, signature
from typing import TYPE_CHECKING, Any

import typer
from typer.core import TyperCommand

from holdfast.cli.framework.options import DEFAULT_ENDPOINTS, ContextName, Endpoints, Json, Timeout
from holdfast.cli.output.results import Result, output_format

if TYPE_CHECKING:
    from holdfast import Client

_Function = Callable[..., Result | None]


@dataclass(frozen=True)
class Session:
    """Gives a command its client, and the values of --endpoint and --timeout.

    Only a call connects, so a command can check its arguments or ask for confirmation without a broker.
    """

    endpoints: str
    timeout: float

    def call[T](self, work: Callable[[Client], Awaitable[T]]) -> T:
        """Run ``work`` with a connected client, and return its result."""
        from holdfast.cli.framework.session import with_client

        return with_client(self.endpoints, work)

    def call_unopened[T](self, work: Callable[[Client], Coroutine[Any, Any, T]]) -> T:
        """Run ``work`` with a client that has not looked for a leader, for calls that ask every broker."""
        from holdfast.cli.framework.session import with_unopened_client

        return with_unopened_client(self.endpoints, work)


def command(
    group: typer.Typer | None = None,
    name: str | None = None,
    *,
    timeout: float | None = 10.0,
    cls: type[TyperCommand] | None = None,
) -> Callable[[_Function], Command]:
    """Return a decorator that adds the shared options to a function, and prints the result that it returns.

    Every command gets --json. If its first parameter is ``session``, it also gets --endpoint, --context
    and --timeout. The help lists these three before the function's keyword-only parameters.

    Args:
        group: the group to which the command is added under ``name``. Without it, the caller adds it.
        timeout: the default of --timeout. Pass None if the command has no such option, or declares its own.
        cls: the class that parses the command's arguments.
    """

    def decorate(function: _Function) -> Command:
        made = Command(function, timeout)
        return made if group is None else group.command(name, cls=cls)(made)

    return decorate


def add_options(options: Sequence[Parameter]) -> Callable[[_Function], _Function]:
    """Return a decorator that adds options after a command's argument. Its ``**given`` receives them."""

    def decorate(function: Any) -> Any:
        session, argument, *own, _given = signature(function, eval_str=True).parameters.values()
        function.__signature__ = Signature([session, argument, *options, *own])
        return function

    return decorate


class Command:
    """Wraps a command's function. Typer reads the options from its signature, and calls it."""

    def __init__(self, function: _Function, timeout: float | None) -> None:
        self._function = function
        self._connects = function.__code__.co_varnames[:1] == ("session",)
        self._timeout = timeout if self._connects else None
        self.__name__, self.__doc__ = function.__name__, function.__doc__
        self.__annotations__ = {}  # Typer requires this attribute, but takes the types from the signature.

    @cached_property
    def __signature__(self) -> Signature:
        # Evaluating annotations is slow, so it happens only for the commands that Typer builds.
        own = list(signature(self._function, eval_str=True).parameters.values())
        shared = []
        if self._connects:
            del own[0]
            shared += [
                _option("endpoints", Endpoints, DEFAULT_ENDPOINTS),
                _option("context", ContextName, ""),
            ]
        if self._timeout is not None:
            shared.append(_option("timeout", Timeout, self._timeout))
        first = [each for each in own if each.kind is not Parameter.KEYWORD_ONLY]
        return Signature([*first, *shared, *own[len(first) :], _option("as_json", Json, False)])

    def __call__(
        self, *arguments: Any, endpoints: str = DEFAULT_ENDPOINTS, as_json: bool = False, **options: Any
    ) -> None:
        if self._connects:
            options.pop("context", None)  # The option's callback has stored the value.
            timeout = 0.0 if self._timeout is None else options.pop("timeout", self._timeout)
            arguments = (Session(endpoints, timeout), *arguments)
        with output_format(as_json=as_json):
            if result := self._function(*arguments, **options):
                result.print()
                if result.exit_code:
                    raise typer.Exit(result.exit_code)


def _option(name: str, annotation: object, default: object) -> Parameter:
    return Parameter(name, Parameter.KEYWORD_ONLY, annotation=annotation, default=default)
