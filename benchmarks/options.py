"""The argument parser of all benchmarks."""

from __future__ import annotations

import argparse
import sys
from collections.abc import Sequence
from typing import Any, NoReturn


class Option:
    """Declares an option, with its default and its default under ``--quick``.

    The other arguments are those of ``add_argument``. A number takes its type from its default.
    """

    def __init__(self, flag: str, default: object = None, *, quick: object = None, **more: Any) -> None:
        self._flag, self._default, self._quick, self._more = flag, default, quick, more

    def add_to(self, parser: argparse.ArgumentParser, *, quick: bool) -> None:
        """Add this option to a parser, with the default for a full or a quick run."""
        action = parser.add_argument(self._flag, **self._more)
        if self._default is not None:
            action.default = self._quick if quick and self._quick is not None else self._default
        if isinstance(self._default, int | float):
            action.type = action.type or type(self._default)
            smaller = "" if self._quick is None else f"; quick: {self._quick}"
            action.help = f"{action.help or ''} ({self._default}{smaller})"


BROKERS = Option("--brokers", 3, quick=1, help="brokers in each cluster")
_QUICK = Option("--quick", action="store_true", help="use tiny sizes, to check that the benchmark works")


def parse_options(
    method: str | None, options: Sequence[Option], arguments: Sequence[str] | None
) -> argparse.Namespace:
    """Parse a benchmark's arguments. ``--help`` prints ``method``, and a given size overrides ``--quick``."""

    def parse(*, quick: bool) -> argparse.Namespace:
        parser = argparse.ArgumentParser(
            description=method, formatter_class=argparse.RawDescriptionHelpFormatter
        )
        for option in (_QUICK, *options):
            option.add_to(parser, quick=quick)
        return parser.parse_args(arguments)

    return parse(quick=parse(quick=False).quick)


def refuse(reason: str) -> NoReturn:
    """Exit as the parser does for a wrong argument."""
    print(f"error: {reason}", file=sys.stderr)
    raise SystemExit(2)
