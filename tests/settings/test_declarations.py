"""Every declared setting has its place in the signatures, the messages and the commands, and parses well."""

import inspect
import re
from datetime import UTC, datetime
from typing import get_args, get_type_hints

import pytest

import holdfast
from holdfast.cli.run import command_tree, run
from holdfast.client.handlers.definition.subscriber import Options
from holdfast.settings.groups import GROUP_SETTINGS, RETRY_SETTINGS
from holdfast.settings.topics import TOPIC_LIMITS, TOPIC_SETTINGS
from holdfast.v1 import bus_pb2, topics_pb2
from holdfast.web.api.groups import Definition

ALL = TOPIC_SETTINGS | GROUP_SETTINGS
#: A handler has its patterns among its topics, and leaves the other two to operators.
NOT_FOR_HANDLERS = {"patterns", "max_lease", "max_retrying"}


def arguments(function):
    return inspect.signature(function).parameters.keys() - {"self", "name", "timeout", "if_not_exists"}


@pytest.mark.parametrize("client", [holdfast.Client, holdfast.SyncClient])
def test_the_calls_take_exactly_the_settings_of_topics(client):
    limits = {name for each in TOPIC_LIMITS for name in (each.key, each.name)}
    assert arguments(client.create_topic) == arguments(client.change_topic) == limits | {"partitions"}
    assert set(TOPIC_SETTINGS) <= arguments(holdfast.TopicInfo)
    for each in TOPIC_LIMITS:
        assert hasattr(holdfast.TopicInfo, each.key)
        assert inspect.signature(client.create_topic).parameters[each.key].default in (None, each.default)


def test_definitions_and_handlers_take_the_settings_of_groups():
    names = {name.partition(".")[0] for name in GROUP_SETTINGS}
    assert arguments(holdfast.GroupDefinition) == names
    assert arguments(holdfast.Retry) == set(RETRY_SETTINGS)
    assert names - arguments(holdfast.subscriber) == NOT_FOR_HANDLERS
    assert arguments(holdfast.subscriber) - {"on_made"} == arguments(Options) - {"is_serial", "commit_mark"}


def test_the_messages_have_exactly_the_declared_fields():
    assert set(topics_pb2.TopicLimits.DESCRIPTOR.fields_by_name) == {each.field for each in TOPIC_LIMITS}
    fields = {each.field.partition(".")[0] for each in GROUP_SETTINGS.values()}
    assert set(bus_pb2.GroupDefinition.DESCRIPTOR.fields_by_name) == fields | {
        "tenant_rate_seconds",
        "rate_limit_seconds",
        "keep_filter_errors",
    }
    retry = {f"retry.{name}" for name in bus_pb2.RetryPolicy.DESCRIPTOR.fields_by_name}
    assert retry == {each.field for each in RETRY_SETTINGS.values()}


@pytest.mark.parametrize("name", ["semantics", "ordering"])
def test_choices_have_the_numbers_of_the_wire(name):
    values = bus_pb2.GroupDefinition.DESCRIPTOR.fields_by_name[name].enum_type.values
    assert ALL[name].unit.numbers == {
        v.name.lower().removeprefix(f"{name}_"): v.number for v in values if v.number
    }


@pytest.mark.parametrize("holder", [holdfast.GroupDefinition, Definition])
def test_typed_fields_have_the_declared_choices(holder):
    hints = get_type_hints(holder)
    for name in hints.keys() & {"semantics", "ordering", "on_filter_error"}:
        literal, _none = get_args(hints[name])
        assert get_args(literal) == tuple(ALL[name].unit.numbers)


@pytest.mark.parametrize(("command", "name"), [("consume", "ordering"), ("publish", "priority")])
def test_other_commands_have_the_declared_choices(command, name, capsys):
    assert run([command, "--help"]) == 0
    assert re.search(rf"--{name} +\W?([a-z|]+)", capsys.readouterr().out)[1] == ALL[name].unit.metavar


@pytest.mark.parametrize(("noun", "settings"), [("topic", TOPIC_SETTINGS), ("group", GROUP_SETTINGS)])
def test_the_commands_have_an_option_for_each_setting(noun, settings):
    commands = command_tree(noun).commands[noun].commands
    create, update = (
        {each.opts[0] for each in commands[verb].params if not each.hidden} for verb in ("create", "update")
    )
    for each in settings.values():
        assert each.option in create
        assert (each.option in update) != each.fixed


@pytest.mark.parametrize("setting", ALL.values(), ids=ALL)
def test_defaults_and_bounds_are_read_as_they_are_written(setting):
    for value in (setting.default, *(setting.bounds or ())):
        assert setting.parse(setting.format(value)) == value
        assert not setting.surprise(setting.format(value))
    beyond = [setting.unit.format(setting.bounds[1] + 1)] if setting.bounds else []
    for wrong in ("true" if setting.default is False else True, {"a": 1}, [1], *beyond):
        with pytest.raises(ValueError, match=r"expected|must be text|out of range"):
            setting.parse(wrong)


@pytest.mark.parametrize(
    ("name", "given", "value"),
    [
        ("retention_ms", " None ", 0),
        ("retention_ms", "0.5ms", 1),
        ("retention_bytes", 1_537, 1_537),
        ("retention_bytes", "1.5gb", 3 << 29),
        ("compact_after_ms", "0s", 1),
        ("backlog", ["a=5,1m", "b=2s"], (("a", 5, 60_000), ("b", 0, 2_000))),
        ("semantics", "Exactly-Once", "exactly_once"),
        ("ordering", "none", "none"),
        ("fair_by", "None", "None"),
        ("patterns", ["none"], ("none",)),
        ("tenant_rate", "10/60s", "10/m"),
        ("tenant_concurrency", 0, None),
        ("start", "2026-01-02T00:00:00.000001Z", datetime(2026, 1, 2, microsecond=1, tzinfo=UTC)),
    ],
)
def test_written_values_parse_and_round_trip(name, given, value):
    parsed = ALL[name].parse(given)
    assert parsed == value == ALL[name].parse(ALL[name].format(parsed))
