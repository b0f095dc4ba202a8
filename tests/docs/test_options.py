"""The reference describes every option of a handler, and the page on handlers has the right defaults."""

from __future__ import annotations

import re
from dataclasses import fields
from pathlib import Path

from holdfast.client.handlers.definition.subscriber import Options, subscriber

PAGE = (Path(__file__).resolve().parents[2] / "docs" / "build" / "handlers.md").read_text()


def test_every_option_is_described() -> None:
    named = set(re.findall(r"^ +([a-z_]+): ", subscriber.__doc__, re.MULTILINE))
    assert {field.name for field in fields(Options)} - named == {"is_serial", "commit_mark"}, (
        "they follow from concurrency and once"
    )


def test_defaults_are_those_of_the_code() -> None:
    rows = dict(re.findall(r"^\| `(\w+)` \| `?([\w.]+)", PAGE, re.MULTILINE))
    defaults = {field.name: field.default for field in fields(Options)}
    for name in ("semantics", "ordering", "concurrency"):
        assert rows[name] == str(defaults[name])
