"""Defines ``manage.py holdfast``, which runs the command line inside a Django project."""

from __future__ import annotations

import os
from argparse import REMAINDER, ArgumentParser
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import fields
from importlib.metadata import distribution
from typing import Any

from django.core.exceptions import ImproperlyConfigured
from django.core.management.base import BaseCommand, CommandError

from holdfast import HoldfastError
from holdfast.contexts.file import find
from holdfast.contexts.target import LAUNCHER, PROJECT, Target
from holdfast.integrations.django import project
from holdfast.integrations.django.backends import backends, uses_setting


class Command(BaseCommand):
    help = "Run a command of holdfast with the project's address and credentials; see: holdfast --help"
    # A fault elsewhere in the project must not keep an operator from the brokers.
    requires_system_checks = ()

    def add_arguments(self, parser: ArgumentParser) -> None:
        parser.add_argument("args", nargs=REMAINDER, metavar="COMMAND")

    def run_from_argv(self, argv: list[str]) -> None:
        """Pass on all arguments, except the two options with which Django has found the project."""
        parser = ArgumentParser(add_help=False, allow_abbrev=False)
        parser.add_argument("--settings")
        parser.add_argument("--pythonpath")
        known, arguments = parser.parse_known_args(argv[2:])
        options = [word for name, value in vars(known).items() if value for word in (f"--{name}", value)]
        try:
            with self._in_project(_launcher(argv[0]), options):
                _console_script()(arguments)
        except CommandError as error:
            raise SystemExit(f"holdfast: {error}") from error

    def handle(self, *args: str, **options: Any) -> None:
        """Run a command for ``call_command``, whose caller keeps its process and its signal handlers."""
        try:
            with self._in_project(_launcher("manage.py")):
                # Django's parser passes on a leading option only after "--".
                _console_script()(list(args[1:] if args[:1] == ("--",) else args), embedded=True)
        except SystemExit as end:
            if not isinstance(end.code, int):
                raise
            if end.code:
                raise CommandError(
                    f"holdfast has ended with status {end.code}", returncode=end.code
                ) from None

    @contextmanager
    def _in_project(self, launcher: Sequence[str], repeated: Sequence[str] = ()) -> Iterator[None]:
        try:
            address, options = _connection_settings()
            given = {each.name: options.get(each.name) for each in fields(Target)} | {"endpoints": address}
            target = find(Target(**given), options.get("context"), os.environ)
        except (ImproperlyConfigured, HoldfastError) as error:
            raise CommandError(str(error)) from error
        if options.get("credentials") is not None:
            self.stderr.write("warning: commands cannot use the option 'credentials'; give them a --context")
        token, launched = PROJECT.set(target), LAUNCHER.set((launcher, repeated))
        try:
            yield
        finally:
            PROJECT.reset(token)
            LAUNCHER.reset(launched)


def _launcher(script: str) -> list[str]:
    """Return the words that run this command again, given the program's first argument."""
    if script.endswith("__main__.py"):
        return ["python", "-m", "django", "holdfast"]
    return ["python", script, "holdfast"] if script.endswith(".py") else [script, "holdfast"]


def _console_script() -> Any:
    """Return the function behind the installed command. It builds on the integrations, not they on it."""
    [script] = distribution("holdfast").entry_points.select(group="console_scripts", name="holdfast")
    return script.load()


def _connection_settings() -> tuple[Any, Any]:
    """Return the address and the client's options: those of ``HOLDFAST``, or else of the tasks' backend."""
    if uses_setting():
        project.project_client()  # This checks the setting.
        return project.setting("ADDRESS"), project.setting("OPTIONS")
    options = {each.alias: each.options for each in backends()}
    chosen = options.get("default", next(iter(options.values()), {}))
    return chosen.get("address"), chosen.get("client", {})
