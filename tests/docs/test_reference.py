"""The generated reference pages are current and complete."""

import inspect
import json
import re
from pathlib import Path
from typing import get_args

import pytest
import typer.main

import holdfast
from holdfast.cli.app import app
from holdfast.cli.framework.addressing import resolve
from holdfast.cli.run import command_tree
from holdfast.client.model.group_diagnosis import Bottleneck
from holdfast.inbox import SqliteInbox
from holdfast.rpc.settings import load
from holdfast.testing import embedded_broker
from scripts import reference
from scripts.reference import markdown, subjects


@pytest.mark.parametrize("name", reference.PAGES)
def test_the_page_is_what_the_code_generates(name):
    assert (reference.FOLDER / name).read_text(encoding="utf-8") == reference.render(name), (
        "run: make generate"
    )


def test_every_call_of_the_client_is_described():
    page = "".join(path.read_text(encoding="utf-8") for path in reference.FOLDER.glob("python/*.md"))
    calls = [name for name, _ in inspect.getmembers(holdfast.Client, inspect.isfunction) if name[0] != "_"]
    assert [name for name in calls if page.count(f"## Client.{name}\n") != 1] == []


def test_internals_are_omitted_and_keep_working():
    page = "".join(path.read_text(encoding="utf-8") for path in reference.FOLDER.glob("python/*.md"))
    assert "on_made" in inspect.signature(holdfast.subscriber).parameters
    assert "on_made" not in page
    assert "* `on_replay`: " in page
    for name in ("is_new", "mark", "pruned"):
        assert hasattr(SqliteInbox, name)
        assert f"Inbox.{name}\n" not in page


def test_the_everyday_calls_and_options_come_first():
    index = (reference.FOLDER / "python.md").read_text(encoding="utf-8")
    first_links = re.findall(r"\[`bus\.(\w+)`\]", index.split("\n## ")[1])
    assert len(first_links) == 12
    assert {"publish", "subscriber", "run"} <= set(first_links)

    page = (reference.FOLDER / "python/handlers.md").read_text(encoding="utf-8")
    options = re.findall(r"(?m)^\* `([a-z_]+)`: ", page.split("\n## ")[1])
    assert {"group", "retry", "dead_letter", "timeout"} <= set(options[:12])
    assert {*options, "on_made"} == set(inspect.signature(holdfast.subscriber).parameters)


def test_a_repeated_method_links_to_its_description():
    page = (reference.FOLDER / "python/consuming.md").read_text(encoding="utf-8")
    assert "### Membership.ack\n" in page
    for name in ("Subscription", "SyncMembership"):
        entry = page.partition(f"\n## {name}\n")[2].partition("\n## ")[0]
        assert re.search(r"\(#membership\).*`ack`", entry)
        assert f"### {name}.ack\n" not in entry


def test_a_repeated_option_refers_to_the_command_that_describes_it():
    sections = (reference.FOLDER / "commands.md").read_text(encoding="utf-8").split("\n## holdfast ")
    by_name = dict(section.split("\n", 1) for section in sections)
    assert "* `--retention DURATION`: " in by_name["topic create"]
    assert re.search(r"\(#holdfast-topic-create\): .*`--retention`", by_name["topic update"])


def test_a_section_names_every_option_of_its_command():
    sections = (reference.FOLDER / "commands.md").read_text(encoding="utf-8").split("\n## holdfast ")
    tree = command_tree()
    for section in sections[1:]:
        command, _ = resolve(tree, section.partition("\n")[0].split())
        options = [each for each in command.params if each.opts[0].startswith("-") and not each.hidden]
        named = set(re.findall(r"--[\w-]+", section))
        assert [each.name for each in options if named.isdisjoint(each.opts)] == [], section


def test_the_linked_table_has_every_bottleneck():
    table = (reference.FOLDER / "workers.md").read_text(encoding="utf-8").partition("## Bottlenecks")[2]
    first_cells = "".join(re.findall(r"(?m)^\|[^|]*", table))
    assert [name for name in get_args(Bottleneck) if f"`{name}`" not in first_cells] == []


@pytest.mark.parametrize("name", ["GroupDefinition", "GroupDiagnosis", "Retry", "Withdrawal"])
def test_an_entry_has_its_whole_docstring(name):
    pages = "".join(path.read_text(encoding="utf-8") for path in reference.FOLDER.glob("python/*.md"))
    assert markdown.docstring(inspect.getdoc(getattr(holdfast, name))) in pages


def test_a_module_without_a_subject_is_named():
    with pytest.raises(LookupError, match="'labels', to a subject in scripts/reference/subjects"):
        subjects.subject_of("Client.set_label", "holdfast.client.calls.labels")


def test_every_command_is_described():
    page = (reference.FOLDER / "commands.md").read_text(encoding="utf-8")
    assert [name for name in typer.main.get_command(app).commands if f"## holdfast {name}" not in page] == []


def test_a_docstring_keeps_its_example_and_its_arguments():
    text = "Do it::\n\n    a = 1\n\n    b = 2\n\nArgs:\n    a: a ``number`` that\n        is <small>."
    assert markdown.docstring(text) == (
        "Do it:\n\n```python\na = 1\n\nb = 2\n```\n\nArguments:\n\n* `a`: a `number` that is &lt;small>."
    )


def test_an_attribute_keeps_its_nested_list():
    text = (
        "Attributes:\n    a: one of:\n\n        * x: 2 * 3\n          and more.\n        * y.\n    b: other."
    )
    assert markdown.docstring(text) == (
        "Attributes:\n\n* `a`: one of:\n    * x: 2 \\* 3 and more.\n    * y.\n* `b`: other."
    )


def test_each_inbox_shows_the_arguments_of_its_constructor():
    text = "".join(
        page.read_text() for page in (Path(__file__).parents[2] / "docs/reference/python").iterdir()
    )
    for name in ("PostgresInbox", "SqlAlchemyInbox", "SqliteInbox"):
        entry = text.partition(f"\n## {name}\n")[2].partition("\n### ")[0]
        assert f"class {name}(" in entry
        assert "* `keep`: " in entry


def test_a_broker_accepts_the_example_settings_of_an_embedded_broker():
    example = re.search(r"``(\{.*\})``", embedded_broker.__doc__)[1]
    assert load(env={}, overrides=json.loads(example)) != load(env={})
