"""Name resolution off the engine thread: a dead DNS server must not stall heartbeats."""

from __future__ import annotations

import ipaddress
import logging
import queue
import socket
import threading
from collections import defaultdict, deque
from collections.abc import Callable
from dataclasses import dataclass, field

from holdfast.common.log_limit import LogLimit
from holdfast.common.name_check import lookup_failure

logger = logging.getLogger(__name__)

Address = tuple[int, tuple[object, ...]]  # This holds an address family and a sockaddr.

#: DNS gets this long before its last answer is used, because a peer often has a new address after a restart.
_ANSWER_SECONDS = 0.5


@dataclass(slots=True)
class _Name:
    """Holds what is known about one host name and port."""

    #: The addresses of a new answer that were not handed out yet.
    fresh: deque[Address] = field(default_factory=deque)
    #: The addresses of the last answer.
    last: deque[Address] = field(default_factory=deque)
    #: The address that was handed out for lack of a new answer.
    guess: Address | None = None
    #: The time since which a dial has waited for an answer.
    wanted_since: float | None = None
    asked_at: float = 0.0
    is_asking: bool = False
    warnings: LogLimit = field(default_factory=lambda: LogLimit(1))


class Resolver:
    """Resolves names on a thread of its own; one request per name at a time.

    A name may have several addresses, not all of which lead to the broker (``localhost`` is ``::1`` first on
    many machines). Each call of ``lookup`` hands out the next one; a new look-up follows the last. While DNS
    is silent or fails, its last answer serves. "No such name" is an answer, and replaces the last one.

    Args:
        on_result: called on the resolver's thread after every look-up, so that
            the engine thread can be woken.
        now: returns the monotonic time.
    """

    def __init__(self, on_result: Callable[[], None], now: Callable[[], float]) -> None:
        self._on_result = on_result
        self._now = now
        self._names: defaultdict[tuple[str, int], _Name] = defaultdict(_Name)
        self._lock = threading.Lock()
        self._requests: queue.SimpleQueue[tuple[str, int] | None] = queue.SimpleQueue()
        self._thread: threading.Thread | None = None

    def lookup(self, host: str, port: int) -> Address | None:
        """Return the next address to try, or None while the name is unresolved."""
        literal = _literal(host, port)
        if literal is not None:
            return literal
        with self._lock:
            name = self._names[host, port]
            found = name.fresh.popleft() if name.fresh else None
            name.guess = None
            if not name.fresh:
                # Resolve again when the last address is handed out, so that the next dial need not wait if
                # that address fails.
                self._ask(host, port)
            if name.last and name.wanted_since is not None and self._is_over(name.wanted_since):
                found = name.guess = name.last[0]
                name.last.rotate(-1)
                self._warn(host, name, "no answer yet")
        return found

    def has_moved(self, host: str, port: int) -> bool:
        """Tell whether DNS has contradicted an address from its last answer. Keep asking until it answers."""
        with self._lock:
            name = self._names.get((host, port))
            if name is None or name.guess is None:
                return False
            if name.wanted_since is None:
                guess, name.guess = name.guess, None
                return guess not in name.last
            if self._is_over(name.asked_at):
                self._ask(host, port)
            return False

    def forget(self, host: str, port: int) -> None:
        """Have the next dial of a peer that was reached ask again, because its name may point elsewhere."""
        with self._lock:
            if (name := self._names.get((host, port))) is not None:
                name.fresh.clear()
                name.guess = name.wanted_since = None

    def close(self) -> None:
        self._requests.put(None)

    def _is_over(self, since: float) -> bool:
        return self._now() - since >= _ANSWER_SECONDS

    def _ask(self, host: str, port: int) -> None:
        name = self._names[host, port]
        if name.wanted_since is None:
            name.wanted_since = self._now()
        if name.is_asking:
            return
        name.is_asking, name.asked_at = True, self._now()
        self._requests.put((host, port))
        if self._thread is None:
            self._thread = threading.Thread(target=self._run, name="holdfast-dns", daemon=True)
            self._thread.start()

    def _run(self) -> None:
        while (key := self._requests.get()) is not None:
            found, failure = _resolve(*key)
            with self._lock:
                name = self._names[key]
                name.is_asking = False
                is_wanted = name.wanted_since is not None
                if found is not None:
                    name.last, name.wanted_since = deque(found), None
                    name.fresh = deque(found if is_wanted else ())
                if failure:
                    self._warn(key[0], name, failure)
            self._on_result()

    def _warn(self, host: str, name: _Name, failure: str) -> None:
        if name.warnings.allows(self._now()):
            meanwhile = "uses its last known address" if name.last else "cannot dial that peer"
            text = "the DNS lookup of %s failed (%s), so this broker %s; check the name and the name servers"
            logger.warning(text, host, failure, meanwhile, extra={"address": host})


def _resolve(host: str, port: int) -> tuple[list[Address] | None, str]:
    """Return a name's addresses, or None if DNS gave no answer, and the reason for a failure."""
    try:
        answers = socket.getaddrinfo(host, port, type=socket.SOCK_STREAM)
    except UnicodeError as error:
        return [], lookup_failure(error)
    except OSError as error:
        return [] if error.errno == socket.EAI_NONAME else None, lookup_failure(error)
    return [(int(family), tuple(at)) for family, _, _, _, at in answers], ""


def _literal(host: str, port: int) -> Address | None:
    try:
        version = ipaddress.ip_address(host).version
    except ValueError:
        return None
    if version == 4:
        return int(socket.AF_INET), (host, port)
    return int(socket.AF_INET6), (host, port, 0, 0)
