"""Text from users stays text on a terminal."""

from __future__ import annotations

import json

import pytest

from holdfast.cli.output.printing import note, print_json, print_table, report, say
from holdfast.cli.run import run
from holdfast.errors import InvalidArgumentError
from holdfast.text.plain_text import plain

#: Colours; the same with one character; a title; text shown from right to left.
HOSTILE = "\x1b[31mred\x9b0m \x1b]0;title\x07 \u202etxt"


def commands(text: str) -> list[str]:
    return [character for character in text if not character.isprintable() and character != "\n"]


def test_all_output_escapes_terminal_control_characters(capsys: pytest.CaptureFixture[str]) -> None:
    say(HOSTILE)
    note(HOSTILE)
    print_json({"name": HOSTILE})
    print_table(["NAME"], [[HOSTILE], ["[bold]as it is[/bold]"]])
    report(InvalidArgumentError(f"no field {HOSTILE}"), as_json=False)
    report(InvalidArgumentError(f"no field {HOSTILE}"), as_json=True)
    assert run(["publish", HOSTILE, "--file", HOSTILE]) == 1
    assert run([HOSTILE]) == 2
    printed = capsys.readouterr()
    assert commands(printed.out) == []
    assert commands(printed.err) == []
    assert printed.err.count("\\x1b[31mred") == 4
    assert "[bold]as it is[/bold]" in printed.out


def test_json_output_keeps_the_original_text(capsys: pytest.CaptureFixture[str]) -> None:
    print_json({"name": HOSTILE, "emoji": "👩‍💻"})
    assert json.loads(capsys.readouterr().out) == {"name": HOSTILE, "emoji": "👩‍💻"}


def test_text_of_all_scripts_is_shown_as_it_is() -> None:
    for text in ("Zoë\u00a0Nuñez", "日本\u3000語", "👩‍💻\tx"):
        assert plain(text) == text
