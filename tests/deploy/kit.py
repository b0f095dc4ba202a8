"""Runs the brokers that the files of ``deploy/`` describe, as processes on the loopback interface."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from pathlib import Path

import grpc

from holdfast.cli.probe import serving
from tests.support.waiting import eventually_sync

ROOT = Path(__file__).parents[2]
SETTINGS = ROOT / "deploy/systemd/holdfast.toml"


class Process:
    """One broker, started with the command line's arguments and variables that a file gives it."""

    def __init__(self, arguments, env, port, log):
        self.address = f"127.0.0.1:{port}"
        self._command = [sys.executable, "-m", "holdfast.cli", *arguments]
        inherited = {
            name: text for name, text in os.environ.items() if not name.startswith(("HOLDFAST_", "OTEL_"))
        }
        self.env = inherited | env
        self._log = log
        self._process = None

    def start(self):
        with self._log.open("ab") as log:
            self._process = subprocess.Popen(self._command, env=self.env, stdout=log, stderr=log)

    def terminate(self, timeout):
        """Send SIGTERM, and return the exit status."""
        self._process.terminate()
        return self._process.wait(timeout)

    def hang_up(self):
        self._process.send_signal(signal.SIGHUP)

    def wait_for_log(self, text):
        eventually_sync(self._log.read_text, lambda log: text in log or self._process.poll() is not None)
        assert text in self._log.read_text()

    def kill(self):
        if self._process is not None:
            self._process.kill()
            self._process.wait()

    def passes(self, check):
        """Ask the health service once, on a new connection, as the kubelet does."""
        assert self._process.poll() is None, self._log.read_text()
        options = [("grpc.initial_reconnect_backoff_ms", 50), ("grpc.use_local_subchannel_pool", 1)]
        return serving(grpc.insecure_channel(self.address, options), 10, check=check)

    def wait(self, check, *, passes=True):
        eventually_sync(lambda: self.passes(check) == passes, explain=self._log.read_text)
