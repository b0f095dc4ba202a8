"""Name resolution off the engine thread: a dead DNS server must not stall heartbeats."""

from __future__ import annotations

import ipaddress
import queue
import socket
import threading
from collections import deque
from collections.abc import Callable

Address = tuple[int, tuple[object, ...]]  # This holds an address family and a sockaddr.


class Resolver:
    """Resolves names on a thread of its own; one request per name at a time.

    A name may have several addresses, not all of which lead to the broker (``localhost`` is ``::1`` first on
    many machines). Each call of ``lookup`` hands out the next one; a new look-up follows the last.

    Args:
        on_result: called on the resolver's thread after every look-up, so that
            the engine thread can be woken.
    """

    def __init__(self, on_result: Callable[[], None]) -> None:
        self._on_result = on_result
        self._asked: set[tuple[str, int]] = set()
        #: Addresses that were not handed out yet.
        self._answers: dict[tuple[str, int], deque[Address]] = {}
        self._lock = threading.Lock()
        self._requests: queue.SimpleQueue[tuple[str, int] | None] = queue.SimpleQueue()
        self._thread: threading.Thread | None = None

    def lookup(self, host: str, port: int) -> Address | None:
        """Return the next address to try, or None while the name is unresolved."""
        literal = _literal(host, port)
        if literal is not None:
            return literal
        key = (host, port)
        with self._lock:
            waiting = self._answers.get(key)
            found = waiting.popleft() if waiting else None
            if not waiting and key not in self._asked:
                # Resolve again when the last address is handed out, so that the next dial need not wait if
                # that address fails.
                self._asked.add(key)
                self._requests.put(key)
                if self._thread is None:
                    self._thread = threading.Thread(target=self._run, name="holdfast-dns", daemon=True)
                    self._thread.start()
        return found

    def forget(self, host: str, port: int) -> None:
        """Drop the addresses of a peer that was reached: its name may point elsewhere at the next dial."""
        with self._lock:
            self._answers.pop((host, port), None)
            self._asked.discard((host, port))

    def close(self) -> None:
        self._requests.put(None)

    def _run(self) -> None:
        while (key := self._requests.get()) is not None:
            try:
                answers = socket.getaddrinfo(*key, type=socket.SOCK_STREAM)
            except OSError:
                answers = []  # The next dial resolves the name again.
            with self._lock:
                if key in self._asked:  # Otherwise the question was withdrawn, and its answer is dropped.
                    self._asked.discard(key)
                    self._answers[key] = deque((int(family), tuple(at)) for family, _, _, _, at in answers)
            self._on_result()


def _literal(host: str, port: int) -> Address | None:
    try:
        version = ipaddress.ip_address(host).version
    except ValueError:
        return None
    if version == 4:
        return int(socket.AF_INET), (host, port)
    return int(socket.AF_INET6), (host, port, 0, 0)
