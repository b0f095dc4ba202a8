"""Whoever pipes a table in without saying so does not get it published under one key."""

from __future__ import annotations

import io

import pytest

from holdfast.cli.input.events import Fields
from holdfast.cli.input.format_names import InputFormat
from holdfast.cli.input.formats import Reading, from_stream
from holdfast.errors import InvalidArgumentError


def publish(text: str, **fields: str) -> list[tuple[bytes, bytes | None]]:
    stream = io.BytesIO(text.encode())
    how = Reading(stated=False, live=True)
    events = from_stream(stream, InputFormat.LINES, Fields(**fields), "standard input", how=how)
    return [(event.value, event.key) for event in events]


@pytest.mark.parametrize(
    ("text", "fields"),
    [
        ("customer,what\nada,2 books\n", {"key": "customer"}),
        ("Customer;What\nada;2 books\n", {"key": "customer"}),
        ("customer\twhat\nada\t2 books\n", {"key": "custmer"}),
        ("id,at\n1,2013-07-04\n", {"timestamp": "at"}),
        ('{"customer": "ada"}\n', {"key": "customer"}),
        ('{"customer": "ada"}\n', {"key": "customr"}),
        ('\n{"customer": "ada"}\n', {"key": "customer"}),
        ('[{"customer": "ada"}, {"customer": "bob"}]\n', {"key": "customer"}),
        ("Orders of July\n\ncustomer,what\nada,2 books\n", {"key": "customer"}),
    ],
)
def test_an_option_that_names_a_field_is_refused(text: str, fields: dict[str, str]) -> None:
    with pytest.raises(
        InvalidArgumentError, match=r"looks like .*--format (csv|ndjson|json), or --format lines"
    ):
        publish(text, **fields)


@pytest.mark.parametrize(
    ("text", "key", "noted"),
    [
        ("2 books\n1 lamp\n", "ada", ""),
        ("2 books, 1 lamp\n", "ada", ""),
        ("ada,2 books\nada,1 lamp\n", "ada", "looks like CSV"),  # the key stands in each line
        ("ada,2 books\n", "ada", ""),
        ("12,5\n13,7\n", "sensor", "looks like CSV"),
        ('{"what": "2 books"}\n', "ada", "looks like NDJSON"),
        ("Orders of July\nbob,2 books\neve,1 lamp\n", "ada", "looks like CSV"),
        ("2 books, 1 lamp\nnothing\n", "ada", ""),
        ('[\n  {"what": "2 books"}\n]\n', "ada", "looks like JSON"),
        ("[info] started\n", "ada", ""),
        ("", "ada", ""),
    ],
)
def test_lines_under_a_key_of_their_own_are_published(
    text: str, key: str, noted: str, capsys: pytest.CaptureFixture[str]
) -> None:
    assert publish(text, key=key) == [(line.encode(), key.encode()) for line in text.splitlines()]
    said = capsys.readouterr().err
    assert noted in said
    assert bool(noted) == bool(said)
