"""Names that programs written against a release rely on, although the modules behind them have moved."""

import base64
import importlib
import json
import logging
import pickle
import subprocess
import sys
from functools import cache
from pathlib import Path

import pytest

import holdfast
from holdfast.chaos import released

from .public_api import parameters

LOGGERS = {
    "holdfast.backup.catalog": "holdfast.backup_format.catalog",
    "holdfast.backup.taking": "holdfast.client.calls.backup_taking",
    "holdfast.client.credentials": "holdfast.client.transport.credentials",
    "holdfast.client.forking": "holdfast.client.process.forking",
    "holdfast.client.group_stream": "holdfast.client.consuming.group_stream",
    "holdfast.client.handlers.calls": "holdfast.client.handlers.execution.side_calls",
    "holdfast.client.handlers.combining": "holdfast.client.handlers.definition.shared_member",
    "holdfast.client.handlers.event_log": "holdfast.client.handlers.groups.event_log",
    "holdfast.client.handlers.group_notes": "holdfast.client.handlers.groups.group_notes",
    "holdfast.client.handlers.group_setup": "holdfast.client.handlers.groups.group_setup",
    "holdfast.client.handlers.hooks": "holdfast.client.handlers.definition.hooks",
    "holdfast.client.handlers.inbox_watch": "holdfast.client.handlers.calling.inbox_watch",
    "holdfast.client.handlers.including": "holdfast.client.handlers.definition.including",
    "holdfast.client.handlers.pruning": "holdfast.client.handlers.definition.pruning",
    "holdfast.client.handlers.solo": "holdfast.client.handlers.scheduling.suspects",
    "holdfast.client.handlers.subscriber": "holdfast.client.handlers.definition.subscriber",
    "holdfast.client.handlers.unknown_types": "holdfast.client.handlers.definition.unknown_types",
    "holdfast.client.idempotent": "holdfast.client.publishing.idempotent",
    "holdfast.client.member_stream": "holdfast.client.consuming.member_core",
    "holdfast.client.membership": "holdfast.client.consuming.membership",
    "holdfast.client.producer": "holdfast.client.publishing.producer",
    "holdfast.cluster.delivery.group.failed_deletions": (
        "holdfast.cluster.delivery.group.outcomes.failed_deletions"
    ),
    "holdfast.cluster.delivery.group.filter_failures": "holdfast.cluster.delivery.group.send.filter_failures",
    "holdfast.cluster.delivery.group.nested_letters": "holdfast.cluster.delivery.group.send.nested_letters",
    "holdfast.cluster.delivery.group.proposing": "holdfast.cluster.delivery.group.store.proposing",
    "holdfast.rpc.record_log": "holdfast.rpc.telemetry.record_log",
    "holdfast.rpc.state_log": "holdfast.rpc.telemetry.state_log",
}


@pytest.mark.parametrize("name", LOGGERS)
def test_a_logger_keeps_its_released_name(name):
    found = vars(importlib.import_module(LOGGERS[name])).values()
    assert [each.name for each in found if isinstance(each, logging.Logger)] == [name]


def test_a_pickle_of_a_released_client_loads():
    program = (
        "import base64, pickle, holdfast;"
        "print(base64.b64encode(pickle.dumps([holdfast.Record, holdfast.Ack, holdfast.TopicInfo])).decode())"
    )
    environment = released.environment(released.source("644e557"))
    written = subprocess.run(
        [sys.executable, "-c", program], env=environment, capture_output=True, check=True
    )
    assert pickle.loads(base64.b64decode(written.stdout)) == [
        holdfast.Record,
        holdfast.Ack,
        holdfast.TopicInfo,
    ]


RELEASES = [commit for commit in released.LEVEL_OF if commit != released.SECOND_LEVEL]
#: No release has documented the constructors of these classes, whose arguments are internal objects.
MADE_BY_THE_CLIENT = {
    f"holdfast.{prefix}{name}"
    for prefix in ("", "Sync")
    for name in ("Membership", "Subscription", "Transaction")
}
POSITIONAL = ("POSITIONAL_ONLY", "POSITIONAL_OR_KEYWORD")
NAMED = ("POSITIONAL_OR_KEYWORD", "KEYWORD_ONLY")


@cache
def public_api(release=None):
    environment = release and released.environment(released.source(release))
    program = Path(__file__).with_name("public_api.py")
    return json.loads(subprocess.check_output([sys.executable, program], env=environment))


def refused_calls(then, now):
    """Name the ways to call a function with the parameters ``then`` that the parameters ``now`` refuse."""
    kinds = {kind for _, kind, _ in now}
    positions = [name for name, kind, _ in now if kind in POSITIONAL]
    names = {name for name, kind, _ in now if kind in NAMED}
    for index, (name, kind, _) in enumerate(then):
        if kind in NAMED and name not in names and "VAR_KEYWORD" not in kinds:
            yield f"{name}= is gone"
        elif kind in POSITIONAL and index >= len(positions) and "VAR_POSITIONAL" not in kinds:
            yield f"{name} is no longer positional"
        elif kind in POSITIONAL and name in positions and positions.index(name) != index:
            yield f"{name} has moved"
    required = {name for name, _, has_default in then if not has_default}
    for name, kind, has_default in now:
        if not has_default and not kind.startswith("VAR_") and name not in required:
            yield f"{name} is required"


@pytest.mark.parametrize(
    ("now", "refused"),
    [
        (lambda a, b=1, d=1, *, c=1, e=1: None, []),
        (lambda *args, **options: None, []),
        (lambda a, b=1: None, ["c= is gone"]),
        (lambda a, *, b=1, c=1: None, ["b is no longer positional"]),
        (lambda a, d=1, b=1, *, c=1: None, ["b has moved"]),
        (lambda a, b, *, c=1, d: None, ["b is required", "d is required"]),
    ],
)
def test_the_comparison_finds_each_kind_of_break(now, refused):
    assert list(refused_calls(parameters(lambda a, b=1, *, c=1: None), parameters(now))) == refused


@pytest.mark.release(but=[released.LAST_RELEASE])
@pytest.mark.parametrize("release", RELEASES)
def test_exported_names_keep_their_released_members_and_parameters(release):
    then, now = public_api(release), public_api()
    assert "holdfast.Client.publish" in then
    breaks = [f"{name} is gone" for name in then.keys() - now.keys()]
    for name in (then.keys() & now.keys()) - MADE_BY_THE_CLIENT:
        if then[name] is not None and now[name] is not None:
            breaks += [f"{name}: {refused}" for refused in refused_calls(then[name], now[name])]
    assert not breaks, "\n".join(sorted(breaks))


@pytest.mark.parametrize("release", RELEASES[2:])
def test_the_imports_of_released_pages_and_examples_work(release):
    released.source(release)  # This skips the test in a checkout without the history.
    statement = r"from holdfast[a-z0-9_.]* import [A-Za-z0-9_]+(, [A-Za-z0-9_]+)*"
    search = ["git", "grep", "-hoE", statement, release, "--", "README.md", "docs", "examples"]
    for line in set(subprocess.check_output(search, cwd=Path(__file__).parents[2], text=True).splitlines()):
        # The client of a Django project needs the project's settings, and the tests of Django import it.
        if line != "from holdfast.integrations.django import bus":
            exec(line, {})
