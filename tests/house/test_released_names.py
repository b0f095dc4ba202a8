"""Names that programs written against a release rely on, although the modules behind them have moved."""

import base64
import importlib
import logging
import pickle
import subprocess
import sys
from pathlib import Path

import pytest

import holdfast
from holdfast.chaos import released

LOGGERS = {
    "holdfast.backup.catalog": "holdfast.backup_format.catalog",
    "holdfast.backup.taking": "holdfast.client.calls.backup_taking",
    "holdfast.client.credentials": "holdfast.client.transport.credentials",
    "holdfast.client.forking": "holdfast.client.process.forking",
    "holdfast.client.group_stream": "holdfast.client.consuming.group_stream",
    "holdfast.client.handlers.combining": "holdfast.client.handlers.shared_member",
    "holdfast.client.idempotent": "holdfast.client.publishing.idempotent",
    "holdfast.client.member_stream": "holdfast.client.consuming.member_core",
    "holdfast.client.membership": "holdfast.client.consuming.membership",
    "holdfast.client.producer": "holdfast.client.publishing.producer",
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


PUBLIC_NAMES = """
import importlib, pathlib
import holdfast
if pathlib.Path(holdfast.__file__).with_name("headers.py").exists():
    constants = filter(str.isupper, dir(importlib.import_module("holdfast.headers")))
    print(*(f"headers.{name}" for name in constants if not name.startswith("_")))
for name in holdfast.__all__:
    print(name)
    if isinstance(exported := getattr(holdfast, name), type):
        print(*(f"{name}.{member}" for member in dir(exported) if not member.startswith("_")))
"""


def public_names(environment=None):
    listed = subprocess.run(
        [sys.executable, "-c", PUBLIC_NAMES], env=environment, capture_output=True, check=True, text=True
    )
    return set(listed.stdout.split())


@pytest.mark.slow
@pytest.mark.parametrize(
    "release",
    [
        released.FIRST_RELEASE,
        released.THIRD_LEVEL,
        released.FOURTH_LEVEL,
        released.FIFTH_LEVEL,
        released.SIXTH_LEVEL,
    ],
)
def test_exported_classes_keep_their_released_members(release):
    then, now = public_names(released.environment(released.source(release))), public_names()
    assert "Client.publish" in then
    assert then < now, sorted(then - now)


@pytest.mark.slow
@pytest.mark.parametrize("release", [released.FOURTH_LEVEL, released.FIFTH_LEVEL, released.SIXTH_LEVEL])
def test_the_imports_of_released_pages_and_examples_work(release):
    released.source(release)  # This skips the test in a checkout without the history.
    statement = r"from holdfast[a-z0-9_.]* import [A-Za-z0-9_]+(, [A-Za-z0-9_]+)*"
    search = ["git", "grep", "-hoE", statement, release, "--", "README.md", "docs", "examples"]
    for line in set(subprocess.check_output(search, cwd=Path(__file__).parents[2], text=True).splitlines()):
        exec(line, {})
