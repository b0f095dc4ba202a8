"""The commands, options, settings, metrics and errors in the reference of the last release still exist."""

import re
from pathlib import Path

import pytest

from holdfast.cli.framework.addressing import resolve
from holdfast.cli.run import command_tree

ROOT = Path(__file__).resolve().parents[2]


def page(tree, name):
    return (tree / f"docs/reference/{name}.md").read_text()


def test_commands_keep_their_options(released_tree):
    tree, then, now = command_tree(), set(), set()
    for section in page(released_tree, "commands").split("\n## holdfast ")[1:]:
        name = section.partition("\n")[0]
        command, left_over = resolve(tree, name.split())
        assert not left_over, name
        now |= {(name, option) for each in command.params for option in [*each.opts, *each.secondary_opts]}
        spellings = " ".join(re.findall(r"(?m)^[*|] `(-[^`]*)`", section))
        spellings += " ".join(re.findall(r"(?m)^\[Settings of [^:]*:( .*)", section)).replace("`", "")
        then |= {(name, option) for option in re.findall(r"(?<!\S)-[\w-]+", spellings)}
    assert len(then) > 100
    assert then - now == set()


@pytest.mark.parametrize("name", ["settings", "metrics", "errors"])
def test_the_reference_keeps_each_name(released_tree, name):
    then = set(re.findall(r"(?m)^\| `([\w.-]+)", page(released_tree, name)))
    assert len(then) > 20
    assert then - set(re.findall(r"`([\w.-]+)", page(ROOT, name))) == set()
