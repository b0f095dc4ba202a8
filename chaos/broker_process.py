"""One broker as a process of this machine, to be killed, paused and started again."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from collections.abc import Callable, Mapping
from pathlib import Path

from holdfast.chaos import proc, released
from holdfast.errors import InternalError
from holdfast.rpc.node.caller import Port, at_port

COMMAND_MODULE = "holdfast.cli"


class BrokerProcess:
    """One broker: `holdfast serve` with its settings in the environment."""

    def __init__(
        self,
        node_id: str,
        data_dir: Path,
        client: str,
        peer: str,
        env: Mapping[str, str],
        changed: Callable[[], None],
        module: str = COMMAND_MODULE,
    ) -> None:
        self.node_id = node_id
        self.data_dir = data_dir
        self.client_address = client
        self.peer_address = peer
        self.log_path = data_dir.with_suffix(".log")
        #: The settings, of the next start on.
        self.env = dict(env)
        #: Goes before the command line, such as ``ip netns exec NAME``; must end by running it in its place.
        self.prefix: list[str] = []
        #: The tree of a released commit, run from the next start on; None: the package of this process.
        self.release: Path | None = None
        #: This module runs the ``holdfast`` command, from the next start on.
        self.module = module
        self._process: subprocess.Popen[bytes] | None = None
        #: Called when a process has been started or has ended.
        self._changed = changed

    @property
    def refuses_plain_text(self) -> bool:
        return self.env.get("HOLDFAST_TLS_ONLY") == "true"

    @property
    def endpoint(self) -> str:
        """Where clients call it: those with a certificate, if it refuses plain text."""
        return self.secure_endpoint if self.refuses_plain_text else self.client_address

    @property
    def secure_endpoint(self) -> str:
        """Where it listens for clients with a certificate, once it has one itself."""
        return at_port(self.client_address, Port.CERTIFICATE)

    @property
    def pid(self) -> int:
        """Process id; raises when the broker is not running."""
        if self._process is None:
            raise InternalError(f"broker {self.node_id} has not been started")
        return self._process.pid

    @property
    def running(self) -> bool:
        return self._process is not None and self._process.poll() is None

    def start(self) -> None:
        if self.running:
            return
        inherited = {k: v for k, v in os.environ.items() if not k.startswith("HOLDFAST_")}
        own = dict(self.env)
        if self.release is not None:
            inherited |= released.environment(self.release)
            own.pop("HOLDFAST_INSECURE", None)  # Releases before 2.0 refuse this setting, and do not need it.
        with self.log_path.open("ab") as log:
            self._process = subprocess.Popen(
                [*self.prefix, sys.executable, "-m", self.module, "serve"],
                env=inherited | own,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=subprocess.STDOUT,
                start_new_session=True,  # a Ctrl-C in the terminal is for us to handle
            )
        self._changed()

    def kill(self) -> None:
        """SIGKILL, as a crash of the process."""
        self._signal(signal.SIGKILL)
        self._wait(10.0)

    def stop(self, timeout: float = 15.0) -> int:
        """SIGTERM and wait; the exit code."""
        self._signal(signal.SIGTERM)
        return self._wait(timeout)

    def pause(self) -> None:
        self._signal(signal.SIGSTOP)

    def resume(self) -> None:
        self._signal(signal.SIGCONT)

    def log_tail(self, lines: int = 20) -> str:
        if not self.log_path.exists():
            return ""
        return "\n".join(self.log_path.read_text(errors="replace").splitlines()[-lines:])

    def rss_anon_bytes(self) -> int:
        """The process's own memory, without the map's pages (Linux)."""
        return proc.anonymous_bytes(self.pid)

    def _signal(self, number: signal.Signals) -> None:
        if self._process is not None and self._process.poll() is None:
            self._process.send_signal(number)

    def _wait(self, timeout: float) -> int:
        if self._process is None:
            return 0
        try:
            status = self._process.wait(timeout)
            self._changed()
            return status
        except subprocess.TimeoutExpired:
            self._process.kill()
            self._process.wait(10.0)
            raise InternalError(
                f"broker {self.node_id} did not stop within {timeout:.0f} s:\n{self.log_tail()}"
            ) from None
