"""Gives PySyncObj the engine's clock, randomness, journal and poller.

PySyncObj takes these from names of its module. Replacing names in the module
would change every engine (and every plain SyncObj) in the process, so each
engine instead gets its own copy of those functions that use such a name, with
a globals mapping of its own. Nothing global is ever patched: engines with
different clocks live side by side, and other PySyncObj objects are unaffected.
"""

from __future__ import annotations

import zlib
from collections.abc import Callable, Mapping
from types import FunctionType, MethodType
from typing import Any, Self

from pysyncobj.config import SERIALIZER_STATE, SyncObjConf
from pysyncobj.node import Node
from pysyncobj.syncobj import SyncObj
from pysyncobj.transport import Transport

from holdfast.cluster.raft.settings import EngineSettings


def bind(function: FunctionType, instance: object, names: Mapping[str, object]) -> Callable[..., Any]:
    """Bind ``function`` to ``instance``, with ``names`` overriding its globals."""
    # Copy the code object, because the interpreter caches global lookups in it, and this copy of the function
    # has other globals.
    code = function.__code__.replace()
    private = FunctionType(
        code,
        {**function.__globals__, **names},
        function.__name__,
        function.__defaults__,
        function.__closure__,
    )
    return MethodType(private, instance)


def rebind(instance: SyncObj, names: Mapping[str, object]) -> dict[str, Callable[..., Any]]:
    """Bind every PySyncObj method that uses one of ``names``, and return the bound methods.

    A method is also set on the instance, unless the instance's class overrides it. Such an override can
    call the returned original.
    """
    bound: dict[str, Callable[..., Any]] = {}
    ours = type(instance).__mro__[: type(instance).__mro__.index(SyncObj)]
    for name, value in vars(SyncObj).items():
        if isinstance(value, FunctionType) and not names.keys().isdisjoint(value.__code__.co_names):
            method = bind(value, instance, names)
            bound[name] = method
            if not any(name in vars(cls) for cls in ours):
                instance.__dict__[name] = method
    return bound


class PeerNode(Node, int):  # type: ignore[misc]  # pysyncobj has no types
    """Identifies a voter, with a stable hash that makes the order of sets deterministic.

    The class derives from ``int`` only for that hash: PySyncObj keeps all state by node, and a hash written
    in Python would cost a leader 50 calls for each publish.
    """

    def __new__(cls, node_id: str) -> Self:
        return int.__new__(cls, zlib.crc32(node_id.encode()))

    __hash__ = int.__hash__

    def __eq__(self, other: object) -> bool:
        return self is other or (isinstance(other, Node) and self.id == other.id)


class NullPoller:
    """Replaces PySyncObj's socket poller, because our transport delivers the frames."""

    def poll(self, timeout: float) -> None:
        return


class NullResolver:
    """Replaces PySyncObj's resolver, so that the engine never waits for DNS (fault 24 in cures.py)."""

    def setTimeouts(self, cache_time: float, fail_cache_time: float) -> None:
        return

    def setPreferredAddrFamily(self, family: object) -> None:
        return


class NullSerializer:
    """Disables PySyncObj's state dumps, which our snapshots replace (faults 4, 5, 7, 17, 19)."""

    def __init__(self, *_: object) -> None:
        return

    def checkSerializing(self) -> tuple[int, None]:
        return SERIALIZER_STATE.NOT_SERIALIZING, None

    def getTransmissionData(self, node: object) -> None:
        return None

    def cancelTransmisstion(self, node: object) -> None:
        return


class Outlet(Transport):  # type: ignore[misc]  # pysyncobj has no types
    """Passes PySyncObj's outgoing messages to the core, which converts them to held frames."""

    def __init__(self, send: Callable[[Node, dict[str, Any]], bool]) -> None:
        super().__init__(None, None, ())
        self._send = send

    def send(self, node: Node, message: dict[str, Any]) -> bool:
        return self._send(node, message)


def configuration(settings: EngineSettings) -> SyncObjConf:
    """Build PySyncObj's settings from the engine's."""
    return SyncObjConf(
        autoTick=False,
        appendEntriesUseBatch=True,  # This disables the notifier pipe; see fault 23 in cures.py.
        # The library's membership changes are unsafe; see fault 15 in cures.py.
        dynamicMembershipChange=False,
        raftMinTimeout=settings.election_min,
        raftMaxTimeout=settings.election_max,
        appendEntriesPeriod=settings.heartbeat,
        leaderFallbackTimeout=settings.leader_fallback,
        connectionTimeout=max(3.5, settings.election_max),
        # This size keeps the library from splitting an entry; see fault 16 in cures.py.
        appendEntriesBatchSizeBytes=1 << 62,
        commandsWaitLeader=True,
        fullDumpFile=None,
        journalFile=None,
    )
