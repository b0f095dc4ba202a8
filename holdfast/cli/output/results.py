"""Defines the result of a command, which is printed either as text or as JSON."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass
from typing import TypeAlias

from holdfast.cli.output.printing import note, print_json, print_table, say

_AS_JSON = ContextVar("as_json", default=False)


@dataclass(frozen=True)
class Table:
    """Holds a table. If it has no rows and ``empty`` is set, that note is printed instead."""

    columns: Sequence[str]
    rows: Sequence[Sequence[object]]
    empty: str = ""


@dataclass(frozen=True)
class Note:
    """Holds a line of a result's text that goes to standard error."""

    text: str


#: A line, a table, a note, a function that prints by itself, or several of these. None prints nothing.
Text: TypeAlias = "str | Table | Note | Callable[[], object] | Iterable[Text] | None"


class Result:
    """Holds what a command prints.

    Args:
        json: the output with --json: a mapping or a dataclass, or a list of them for one object per line.
        text: the output without --json.
        notes: lines that follow on standard error in both formats.
        exit_code: the exit code of the command that returns this result.
    """

    def __init__(self, json: object, *text: Text, notes: Iterable[str] = (), exit_code: int = 0) -> None:
        self._json = json if isinstance(json, list) else [json]
        self._text = text
        self._notes = notes
        self.exit_code = exit_code

    def print(self) -> None:
        """Print the result in the format that the user chose."""
        if wants_json():
            for each in self._json:
                print_json(each)
        else:
            print_text(self._text)
        for line in self._notes:
            note(line)


def print_text(text: Text) -> None:
    """Print text for a person."""
    if isinstance(text, str):
        say(text)
    elif isinstance(text, Note):
        note(text.text)
    elif isinstance(text, Table):
        if text.rows or not text.empty:
            print_table(text.columns, text.rows)
        else:
            note(text.empty)
    elif callable(text):
        text()
    else:
        for part in text or ():
            print_text(part)


def wants_json() -> bool:
    """Tell whether the running command was given --json."""
    return _AS_JSON.get()


@contextmanager
def output_format(*, as_json: bool) -> Iterator[None]:
    """Choose the format of the results that are printed during the block."""
    token = _AS_JSON.set(as_json)
    try:
        yield
    finally:
        _AS_JSON.reset(token)
