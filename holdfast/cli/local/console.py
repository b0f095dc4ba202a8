"""Runs the console of the three local brokers as a background process."""

from __future__ import annotations

import time
from importlib.util import find_spec
from typing import TYPE_CHECKING

from holdfast.cli.local.background import Background, stop
from holdfast.errors import DeadlineExceededError, FailedPreconditionError, UnavailableError
from holdfast.integrations.extras import extra_advice

if TYPE_CHECKING:
    from holdfast.cli.local.brokers import LocalBrokers, Started

#: The console's port is this far above that of the first broker.
_PORT_OFFSET = 30


def check_installed() -> None:
    """Check that the packages of the extra `console` are installed.

    Raises:
        FailedPreconditionError: one is missing.
    """
    if not all(find_spec(name) for name in ("fastapi", "uvicorn", "jinja2")):
        raise FailedPreconditionError(f"the console needs more packages; {extra_advice('console')}")


def start_console(brokers: LocalBrokers, started: Started, timeout: float) -> str:
    """Start the console unless it runs, and return its URL once it answers.

    Raises:
        HoldfastError: it is not installed, has ended, or did not start within `timeout` seconds.
    """
    from holdfast.contexts.target import TOKEN_PORT

    check_installed()
    ports = [int(broker.client.rpartition(":")[2]) for broker in brokers.brokers]
    address = f"127.0.0.1:{ports[0] + _PORT_OFFSET}"
    arguments = ["console", "--listen", address]
    if brokers.security is not None:
        ports = [port + TOKEN_PORT for port in ports]
        arguments += ["--ca", str(brokers.security.ca)]
    arguments += ["--endpoint", ",".join(f"127.0.0.1:{port}" for port in ports)]
    url = f"http://{address}"
    console = _console_of(brokers)
    with brokers.lock():
        if len(started.started) == len(brokers.brokers):
            # All brokers have just started, maybe on other ports, so a running console must be restarted.
            stop([console])
        if console.pid() is None:
            log_start = console.start(arguments)
            _wait_until_logged(console, f"console: {url}", log_start, timeout)
    return url


def stop_console(brokers: LocalBrokers) -> bool:
    """Stop the console, and tell whether it was running."""
    return bool(stop([_console_of(brokers)]))


def _console_of(brokers: LocalBrokers) -> Background:
    return Background(brokers.directory / "console", "console")


def _wait_until_logged(console: Background, line: str, since: int, timeout: float) -> None:
    deadline = time.monotonic() + timeout
    while not console.has_logged(line, since):
        if console.pid() is None:
            # Drop the advice after the semicolon, because it names an option that `up` does not have.
            raise UnavailableError(f"{console.last_words().partition(';')[0]} (its log: {console.log})")
        if time.monotonic() > deadline:
            stop([console])
            raise DeadlineExceededError(f"it did not answer within {timeout:.0f} s (its log: {console.log})")
        time.sleep(0.05)
