"""A broker, and the command line as a user's shell runs it."""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from holdfast.chaos import released
from holdfast.chaos.processes import LocalCluster
from holdfast.chaos.security import Security

Holdfast = Callable[..., "subprocess.CompletedProcess[str]"]
#: Arguments for Python. It warns about every fork of a process that has threads.
QUIET_FORKS = ("-W", "ignore:This process:DeprecationWarning")


@pytest.fixture(scope="module")
def endpoint(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    with LocalCluster(tmp_path_factory.mktemp("broker"), size=1) as cluster:
        yield cluster.endpoints[0]


@pytest.fixture
def holdfast(endpoint: str, tmp_path: Path) -> Holdfast:
    """Runs `holdfast …` in an empty folder; checks the exit status.

    The broker is shared by the tests of a module, in whatever order they come: each uses names of its own.
    """
    return command_line(endpoint, tmp_path)


@pytest.fixture
def alone(tmp_path: Path, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Holdfast]:
    """The same with a broker that nobody else has written to, for what shows all there is."""
    with LocalCluster(tmp_path_factory.mktemp("broker"), size=1) as cluster:
        yield command_line(cluster.endpoints[0], tmp_path)


def command_line(endpoint: str, folder: Path, release: Path | None = None) -> Holdfast:
    """Return a function that runs the commands in a release's tree, or else today's commands."""

    def run(
        *arguments: str, stdin: str | None = None, status: int | tuple[int, ...] = 0
    ) -> subprocess.CompletedProcess[str]:
        done = subprocess.run(
            [sys.executable, "-W", "error", "-m", "holdfast.cli", *arguments],
            cwd=folder,
            env=environment(endpoint) | (released.environment(release) if release else {}),
            input=stdin,
            stdin=subprocess.DEVNULL if stdin is None else None,
            capture_output=True,
            text=True,
            timeout=60,
            check=False,
        )
        allowed = status if isinstance(status, tuple) else (status,)
        assert done.returncode in allowed, f"{arguments}: {done.returncode}\n{done.stdout}\n{done.stderr}"
        # A log indents the traceback of a failed record, so one in the first column is a crash.
        assert "\nTraceback" not in f"\n{done.stderr}"
        return done

    return run


def environment(endpoint: str) -> dict[str, str]:
    inherited = {name: value for name, value in os.environ.items() if not name.startswith("HOLDFAST_")}
    security = Security.shared()
    return inherited | {"HOLDFAST_ENDPOINTS": endpoint} | (security.environment() if security else {})
