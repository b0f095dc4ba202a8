"""Runs ``holdfast console`` as a process, for tests and screenshots."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import NamedTuple


class RunningConsole(NamedTuple):
    """Holds a console's address and its process."""

    url: str
    process: subprocess.Popen[str]


@contextmanager
def running_console(endpoints: Sequence[str], *options: str) -> Iterator[RunningConsole]:
    """Run a console of these brokers on a free port of the loopback interface."""
    command = [sys.executable, "-m", "holdfast.cli", "console", "--listen", "127.0.0.1:0", "--json"]
    command += ["--endpoint", ",".join(endpoints), *options]
    env = {name: value for name, value in os.environ.items() if not name.startswith("HOLDFAST_")}
    with subprocess.Popen(command, env=env, stdout=subprocess.PIPE, text=True) as process:
        try:
            assert process.stdout is not None
            line = process.stdout.readline()
            if not line:
                raise RuntimeError("the console ended before it printed its address")
            yield RunningConsole(json.loads(line)["url"], process)
        finally:
            process.terminate()
