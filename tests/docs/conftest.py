"""A broker for documents and examples to talk to."""

from __future__ import annotations

import os
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from holdfast.chaos.console import running_console
from holdfast.chaos.processes import LocalCluster


@pytest.fixture(scope="module")
def broker(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """The client address of one of three brokers, as `holdfast up` starts them.

    They are those of a reader, who follows one page after the other and has nothing deleted between.
    """
    with LocalCluster(tmp_path_factory.mktemp("cluster"), size=3) as cluster:
        yield cluster.endpoints[0]


@pytest.fixture
def console(broker: str) -> Iterator[str]:
    """Yield the URL of a console of these brokers."""
    with running_console([broker]) as running:
        yield running.url


@pytest.fixture
def environment(broker: str) -> dict[str, str]:
    """The environment of a user whose shell has this installation first in its PATH."""
    inherited = {name: value for name, value in os.environ.items() if not name.startswith("HOLDFAST_")}
    bin_dir = str(Path(sys.executable).parent)
    return inherited | {
        "PATH": f"{bin_dir}{os.pathsep}{inherited['PATH']}",
        "HOLDFAST_ENDPOINTS": broker,
        # Python warns of each fork beside a thread, and a synchronous client has one.
        "PYTHONWARNINGS": "error,ignore:This process:DeprecationWarning",
        "PYTHONUNBUFFERED": "1",
    }
