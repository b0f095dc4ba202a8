"""Gives the tests of Celery and Django a client, and runs their workers."""

import os
import signal
import subprocess
import sys
from contextlib import contextmanager, suppress
from pathlib import Path

import pytest

import holdfast
from holdfast.integrations import task_queues
from tests.support.shell import environment

HERE = Path(__file__).parent


@pytest.fixture(scope="module")
def bus(endpoint):
    with holdfast.connect_sync(endpoint) as client:
        yield client
    # The adapters keep their clients open until the process ends.
    while task_queues._clients:
        task_queues._clients.popitem()[1].close()


@contextmanager
def running(endpoint, *arguments, **variables):
    """Run a module of Python in this folder, and kill it with its children at the end."""
    command, env = [sys.executable, "-m", *arguments], environment(endpoint) | variables
    with subprocess.Popen(command, cwd=HERE, env=env, start_new_session=True) as process:
        try:
            yield process
        finally:
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)


def waiting(bus, group):
    return sum(lag.records for lag in bus.lag(group, linearizable=True))
