"""Tables and messages fit the terminal, and keep every word whole."""

import sys
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st
from rich.cells import cell_len

import holdfast.cli
from holdfast.cli.output.layout import table_lines
from holdfast.cli.output.printing import print_json, print_table, say

CELLS = st.lists(st.text("ab-/語", min_size=1, max_size=30), max_size=6).map(" ".join)


@given(st.integers(1, 11).flatmap(lambda n: st.lists(st.tuples(*[CELLS] * n), min_size=1, max_size=3)))
def test_any_table_fits_80_columns_and_loses_no_word(rows):
    lines = table_lines([f"C{number}" for number in range(len(rows[0]))], rows, 80)
    assert max(map(cell_len, lines)) <= 80
    shown = [word for word in " ".join(lines).split() if word[0] not in "Cc"]
    assert sorted(shown) == sorted(word for row in rows for cell in row for word in cell.split())


@pytest.mark.parametrize(
    ("terminal", "expected"),
    [
        (True, ["orders  12", "    folder:", "    /var/lib/holdfast/ord"]),
        (False, ["orders  12  /var/lib/holdfast/ord"]),
    ],
)
def test_only_a_terminal_gets_several_lines_for_a_row(terminal, expected, capsys, monkeypatch):
    monkeypatch.setenv("COLUMNS", "32")
    monkeypatch.setattr(sys.stdout, "isatty", lambda: terminal)
    print_table(["NAME", "N", "FOLDER"], [["orders", 12, "/var/lib/holdfast/ord"]])
    assert capsys.readouterr().out.splitlines()[1:] == expected


def test_a_terminal_gets_json_and_commands_on_one_line(capsys, monkeypatch):
    monkeypatch.setenv("COLUMNS", "20")
    monkeypatch.setattr(sys.stdout, "isatty", lambda: True)
    say("a long line with a dead-letter topic")
    say("start it: holdfast serve --data-dir here")
    print_json({"text": "a long line with a dead-letter topic"})
    assert capsys.readouterr().out.splitlines() == [
        "a long line with a",
        "dead-letter topic",
        "start it:",
        "holdfast serve --data-dir here",
        '{"text":"a long line with a dead-letter topic"}',
    ]


def test_no_command_draws_a_table_of_its_own():
    files = Path(holdfast.cli.__file__).parent.rglob("*.py")
    assert [file.name for file in files if "rich.table" in file.read_text()] == []
