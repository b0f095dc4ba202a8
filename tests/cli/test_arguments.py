"""Negative numbers are values, misspelt options are not."""

from __future__ import annotations

from typing import Annotated

import pytest
import typer
from typer.exceptions import TyperException

from holdfast.cli.framework.arguments import ValuesCommand

app = typer.Typer()


@app.command(cls=ValuesCommand)
def command(
    values: list[str],
    key: Annotated[str, typer.Option("--key", "-k")] = "",
    flag: Annotated[bool, typer.Option("--flag")] = False,
) -> tuple[list[str], str, bool]:
    return values, key, flag


@pytest.mark.parametrize(
    ("line", "expected"),
    [
        ("t -5 -1.5 -.5", (["t", "-5", "-1.5", "-.5"], "", False)),
        ("-5 --key -7 x --flag", (["-5", "x"], "-7", True)),
        ("t --flag -5 -k=-7", (["t", "-5"], "=-7", True)),
        ("t -5 -- --key", (["t", "-5", "--key"], "", False)),
        ("t -k -5 x", (["t", "x"], "-5", False)),
    ],
)
def test_negative_numbers(line: str, expected: object) -> None:
    assert app(line.split(), standalone_mode=False) == expected


def test_misspelt_options_are_refused() -> None:
    with pytest.raises(TyperException, match="--kye"):
        app(["t", "-5", "--kye", "x"], standalone_mode=False)
