"""The page for the person on call and the checklist name only things that exist, and omit no alert."""

import re
import shlex
from pathlib import Path

import pytest

from holdfast.cli.run import command_tree
from holdfast.rpc.settings import load
from tests.support.prometheus import alert_rules

DOCS = Path(__file__).resolve().parents[2] / "docs"
ON_CALL = (DOCS / "operate/on-call.md").read_text()
BOTH = ON_CALL + (DOCS / "operate/production.md").read_text()


def test_each_alert_has_one_row():
    rules = set(re.findall(r"- alert: (\w+)", (DOCS / "telemetry/alerts.yml").read_text()))
    assert sorted(re.findall(r"`(Holdfast\w+)`", ON_CALL)) == sorted(rules)


def test_each_alert_has_a_description_and_a_link_to_its_row():
    for rule in alert_rules():
        notes = rule["annotations"]
        assert notes["description"], rule
        page, _, anchor = notes["runbook_url"].partition("#")
        assert f'<a id="{anchor}"></a>`{rule["alert"]}`' in (DOCS.parent / page).read_text()


def test_each_symptom_has_a_command_and_a_link():
    rows = re.findall(r"^\| (?!symptom)(.*) \| (.*) \| (.*) \|$", ON_CALL, re.MULTILINE)
    assert rows
    assert [symptom for symptom, command, then in rows if command[0] != "`" or "](" not in then] == []


def test_each_command_parses():
    tree = command_tree()
    lines = re.findall(r"(?:`|^    )holdfast ([^`#\n]+)", BOTH, re.MULTILINE)
    assert lines
    for line in lines:
        command, words = tree, shlex.split(line)
        while hasattr(command, "commands"):
            command = command.commands[words.pop(0)]
        context = command.context_class(command)
        given, left_over, _ = command.make_parser(context).parse_args(words)
        missing = [each.name for each in command.params if each.required and not given.get(each.name)]
        assert (missing, left_over) == ([], []), line


@pytest.mark.parametrize(
    ("reference", "pattern"),
    [
        ("settings", r"`(?!holdfast_)([a-z]+[._][a-z_.]+)[` ]"),
        ("metrics", r"`(holdfast_\w+)`"),
        ("errors", r"`(?!HOLDFAST_)([A-Z_]+)`"),
    ],
)
def test_each_name_is_in_the_generated_reference(reference, pattern):
    known = (DOCS / f"reference/{reference}.md").read_text()
    names = re.findall(pattern, BOTH)
    assert names
    assert [name for name in names if not re.search(rf"`{re.escape(name)}[`{{]", known)] == []


def test_a_broker_accepts_the_settings_of_the_checklist_together(tmp_path):
    file = tmp_path / "holdfast.toml"
    file.write_text("\n".join(re.findall(r"`([\w.]+ = [^`]+)`", BOTH)))
    settings = load(file, env={}, overrides={f"tls.{name}": f"{name}.pem" for name in ("cert", "key", "ca")})
    assert settings.tls.only
    assert settings.auth.required
