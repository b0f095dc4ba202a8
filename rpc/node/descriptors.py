"""Uses as many file descriptors as the system allows, and reserves some for the broker's own files."""

from __future__ import annotations

import logging
import os
import resource

logger = logging.getLogger("holdfast.broker")

#: Clients may not use this many descriptors. They are reserved for the data files, links to other brokers,
#: unknown peers and a snapshot.
RESERVE = 80
#: The limit is raised no higher than this, which suffices for all clients. A higher limit would slow down
#: programs that loop over every allowed descriptor.
_ENOUGH = 65_536


def raise_limit() -> None:
    """Raise this process's soft limit of open files to the hard one, which needs no rights."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    wanted = _ENOUGH if hard == resource.RLIM_INFINITY else min(hard, _ENOUGH)
    if soft == resource.RLIM_INFINITY or soft >= wanted:
        return
    try:
        resource.setrlimit(resource.RLIMIT_NOFILE, (wanted, hard))
    except (OSError, ValueError) as error:  # Some systems allow less than the hard limit that they report.
        logger.debug("the limit of open files stays at %d: %s", soft, error)


def limit() -> int:
    """Return how many files this process may have open."""
    soft = resource.getrlimit(resource.RLIMIT_NOFILE)[0]
    return _ENOUGH if soft == resource.RLIM_INFINITY else soft


def in_use() -> int:
    """Return how many files this process has open."""
    return len(os.listdir("/dev/fd"))


def most_connections(ports: int = 1) -> int:
    """Return how many clients each port can have, so that the broker never runs out of descriptors.

    Args:
        ports: the number of ports for clients, which get equal shares.
    """
    own = limit()
    return max(own - RESERVE, own // 4) // ports


class Watch:
    """Says in the log when clients are refused for want of descriptors, once each time."""

    def __init__(self) -> None:
        self._short = False

    def look(self) -> None:
        """Compare what is in use with the limit."""
        used, most = in_use(), limit()
        short = used > most - RESERVE
        if short and not self._short:
            logger.warning(
                "%d of %d file descriptors are in use; new clients are refused until others leave: "
                "raise the limit (ulimit -n, LimitNOFILE)",
                used,
                most,
                extra={"used": used, "limit": most},
            )
        self._short = short or (self._short and used > most - 2 * RESERVE)
