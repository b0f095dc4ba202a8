"""Commands name a wrong address, and print no password of it."""

import os

import pytest

from holdfast.contexts.file import ContextFile
from holdfast.contexts.target import Target

WRONG = "holdfast://me:s3cret@broker:7450"


@pytest.fixture(autouse=True)
def _own_contexts(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))


@pytest.mark.parametrize("given", [WRONG, "'a:7450 b:7450'", "'a:7450;b:7450'"])
def test_a_command_without_a_usable_address_shows_the_right_form(commands, given):
    printed = commands(f"context add prod -e {given}", status=2)
    assert "broker1:7450,broker2:7450" in printed.err
    assert "s3cret" not in printed.err


def test_a_command_warns_of_a_wrong_entry_and_uses_the_others(commands, monkeypatch):
    monkeypatch.setenv("HOLDFAST_ENDPOINTS", f"{WRONG},good:7450")
    printed = commands("context show")
    assert printed.out.split()[:2] == ["endpoints", "good:7450"]
    assert printed.err.startswith("warning: using only good:7450, because 'holdfast://***@broker:7450' is")


def test_printed_commands_and_saved_contexts_show_no_password(commands):
    commands.bus.create_topic("kept", protected=True)
    advice = commands(f"topic delete kept --yes -e {WRONG},good:7450", status=1).err
    with ContextFile.of(os.environ).change() as contexts:
        contexts.add("old", Target(endpoints=WRONG))
    for text in advice, commands("context list").out, commands("context show old --json").out:
        assert "holdfast://***@broker:7450" in text
        assert "s3cret" not in text
