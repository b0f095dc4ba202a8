"""Finds out whether DNS is why no broker answers. While DNS is silent, gRPC reports only a timeout."""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Iterable
from concurrent.futures import Future

from holdfast.common.daemon_thread import DaemonThread


class NameCheck:
    """Looks up the hosts of some addresses in the background, from ``start`` on."""

    def __init__(self, addresses: Iterable[str]) -> None:
        # An address with a slash is a URI, for which gRPC may not use the system's name servers.
        self._hosts = {each.rpartition(":")[0].strip("[]") for each in addresses if "/" not in each}
        self._lookups: dict[str, Future[str]] = {}

    def start(self) -> None:
        """Give each lookup a thread of its own, so that a hanging one delays no other, nor the exit."""
        for host in sorted(filter(_is_name, self._hosts)):
            thread = DaemonThread("holdfast-dns")
            self._lookups[host] = thread.submit(_failure_of, host)
            thread.shutdown()

    async def wait(self, seconds: float) -> None:
        """Wait for the lookups, at most for this long."""
        if self._lookups:
            await asyncio.wait(
                [asyncio.wrap_future(each) for each in self._lookups.values()], timeout=seconds
            )

    def failure(self) -> str:
        """Describe the lookups that have failed or still have no answer, or return an empty text."""
        reasons = {
            host: each.result() if each.done() else "no answer" for host, each in self._lookups.items()
        }
        failed = ", ".join(f"{host} ({reason})" for host, reason in reasons.items() if reason)
        return failed and f"the DNS lookup failed for {failed}: check the name and the name servers"


def lookup_failure(error: UnicodeError | OSError) -> str:
    """Return the reason for a failed DNS lookup, from the error that ``getaddrinfo`` has raised."""
    return "it is no valid host name" if isinstance(error, UnicodeError) else error.strerror or str(error)


def _is_name(host: str) -> bool:
    return ":" not in host and not host.replace(".", "").isdigit()


def _failure_of(host: str) -> str:
    try:
        socket.getaddrinfo(host, None, type=socket.SOCK_STREAM)
    except (UnicodeError, OSError) as error:
        return lookup_failure(error)
    return ""
