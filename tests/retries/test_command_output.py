"""``group retries`` says where records failed, and what the user can do."""

from types import SimpleNamespace

from holdfast.cli.output.groups import describe_retries
from holdfast.cli.output.results import print_text


def test_a_shared_traceback_is_shown_once_with_the_actions(capsys):
    shared = {"topic": "t", "partition": 0, "attempts": 1, "due_at": None, "errors": []}
    print_text(
        describe_retries([SimpleNamespace(offset=n, traceback="pay.py:7\x1b[2J", **shared) for n in range(3)])
    )
    notes = capsys.readouterr().err
    assert "t[0]@0 and 2 more failed at:" in notes
    assert notes.count("pay.py:7") == 1
    assert "\x1b" not in notes
    assert "in place of retry: holdfast group retry GROUP RECORD" in notes


def test_a_command_without_a_question_says_why_it_refuses_yes(commands):
    assert "asks no question" in commands("group retry billing --all --yes", status=2).err
