"""Runs three brokers on this machine as background processes, each with a folder of its own."""

from __future__ import annotations

import re
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING

from holdfast.cli.local.background import Background, stop
from holdfast.common.portability import exclusive_lock, require_broker_system
from holdfast.errors import DeadlineExceededError, FailedPreconditionError, PortInUseError

if TYPE_CHECKING:
    from holdfast.cli.local.security import LocalSecurity

_PORT_STEP = 10
#: A broker's port for clients with certificates is this far above its plain port.
_CERTIFICATE_PORT = 3
#: Matches the content of the file `members`, which a crash can leave empty.
_MEMBERS = r"(n1=\S+)?"


@dataclass(frozen=True, slots=True)
class Started:
    """Holds the leader after `up`, and the brokers that `up` had to start."""

    leader_id: str
    started: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class LocalBroker(Background):
    """Holds the addresses and files of one local broker."""

    node_id: str
    client: str
    peer: str


class LocalBrokers:
    """Manages the three brokers that keep their data below a directory.

    Args:
        directory: is created if it is missing.
        port: the first broker's client port. None keeps the earlier port.
        secure: whether they demand certificates. None keeps the earlier choice.
    """

    def __init__(self, directory: Path, port: int | None = None, secure: bool | None = None) -> None:
        require_broker_system("running brokers")
        self.directory = directory.absolute()
        # This file exists while the brokers are secure.
        self._secured = self.directory / "secured"
        self.security: LocalSecurity | None = None
        if self._secured.exists() if secure is None else secure:
            from holdfast.cli.local.security import LocalSecurity

            self.security = LocalSecurity(self.directory / "certificates")
        first = 7450 if port is None else port
        ports = [first + _PORT_STEP * i for i in range(3)]
        self.brokers = [
            LocalBroker(self.directory / node, "broker", node, f"127.0.0.1:{p}", f"127.0.0.1:{p + 1}")
            for node, p in zip(("n1", "n2", "n3"), ports, strict=True)
        ]
        self._members = ",".join(f"{b.node_id}={b.client}/{b.peer.rpartition(':')[2]}" for b in self.brokers)

    def address_of(self, broker: LocalBroker) -> str:
        """Return the address at which clients reach a broker. A secure broker has a port for certificates."""
        host, _, port = broker.client.rpartition(":")
        return broker.client if self.security is None else f"{host}:{int(port) + _CERTIFICATE_PORT}"

    def up(self, timeout: float) -> Started:
        """Start the brokers that are not running, and wait until all name the same leader.

        Raises:
            DeadlineExceededError: no leader within ``timeout`` seconds.
            FailedPreconditionError: the brokers run with other ports, or a broker ended. In that case, the
                message has its last log line, and the brokers that this call started are stopped.
        """
        with self.lock():
            self._check_running()
            if self.security is not None:
                self.security.prepare([broker.node_id for broker in self.brokers])
            started = {broker: self._start(broker) for broker in self.brokers if broker.pid() is None}
            try:
                leader = self._wait_leader(started, timeout)
            except FailedPreconditionError:
                # The other brokers are stopped, because they would wait for the one that cannot start.
                stop(list(started))
                raise
            return Started(leader, tuple(broker.node_id for broker in started))

    def down(self) -> list[str]:
        """Stop the running brokers, and return their IDs."""
        if not self.directory.is_dir():
            return []
        with self.lock():
            return [broker.node_id for broker in stop(self.brokers)]

    @contextmanager
    def lock(self) -> Iterator[None]:
        """Keep other runs of `up` and `down` out of the directory during the block."""
        # Without the lock, two concurrent runs of `up` would both start brokers on the same ports.
        self.directory.mkdir(parents=True, exist_ok=True)
        with (self.directory / "lock").open("a") as file, exclusive_lock(file.fileno(), wait=True):
            yield

    def _check_running(self) -> None:
        used = self.directory / "members"
        _check_own(used, _MEMBERS)
        _check_own(self._secured, "")
        running = ", ".join(broker.node_id for broker in self.brokers if broker.pid() is not None)
        if running and used.exists() and used.read_text() != self._members:
            raise FailedPreconditionError(
                f"{running} run with other ports ({used.read_text()}); run `holdfast down` first"
            )
        secure = self.security is not None
        if running and self._secured.exists() != secure:
            how = "without" if secure else "with"
            raise FailedPreconditionError(f"{running} run {how} certificates; run `holdfast down` first")
        used.write_text(self._members)
        if secure:
            self._secured.touch()
        else:
            self._secured.unlink(missing_ok=True)

    def _start(self, broker: LocalBroker) -> int:
        command = [
            "serve",
            "--node-id",
            broker.node_id,
            "--listen",
            broker.client,
            "--peer-listen",
            broker.peer,
        ]
        command += ["--members", self._members, "--data-dir", str(broker.folder / "data")]
        settings = ["cluster_id=local"]
        if self.security is not None:
            settings += self.security.settings(broker.node_id)
        command += [word for setting in settings for word in ("--set", setting)]
        return broker.start(command)

    def _wait_leader(self, log_starts: dict[LocalBroker, int], timeout: float) -> str:
        from holdfast.cli.probe import leader_of

        deadline = time.monotonic() + timeout
        while time.monotonic() < deadline:
            named: list[str] = []
            for broker in self.brokers:
                if broker.pid() is None:
                    # This error is not retriable. If the cause is temporary, the quoted log line says so.
                    raise FailedPreconditionError(f"broker {broker.node_id} ended: {_why(broker)}")
                if broker in log_starts and not broker.has_logged(" is serving: ", log_starts[broker]):
                    # The broker is not listening yet, so any answer would come from another program.
                    continue
                certificate = None if self.security is None else self.security.admin
                leader = leader_of(self.address_of(broker), 1.0, certificate)
                if leader:
                    named.append(leader)
            if len(named) == len(self.brokers) and len(set(named)) == 1:
                return named[0]
            time.sleep(0.05)
        raise DeadlineExceededError(
            f"no leader within {timeout:.0f} s; the logs are {self.directory}/n*/broker.log"
        )


def _check_own(file: Path, content: str) -> None:
    """Refuse to replace a file whose content is not what `holdfast up` writes there.

    Args:
        content: a regular expression.
    """
    if file.exists() and not re.fullmatch(content, file.read_text(errors="replace")):
        raise FailedPreconditionError(
            f"{file} was not written by `holdfast up`, and is left as it is; name another directory"
        )


def _why(broker: LocalBroker) -> str:
    words = broker.last_words()
    if f"[{PortInUseError.reason}]" in words:
        # Replace the advice after the semicolon, because it names an option that only `serve` has.
        return (
            f"{words.partition(';')[0]}; if you ran `holdfast up` in another folder, those brokers still "
            "run, and `holdfast down` in that folder stops them; otherwise stop the process that uses the "
            "port, or run `holdfast up --port PORT`"
        )
    return f"{words or 'it wrote nothing'} (its log: {broker.log})"
