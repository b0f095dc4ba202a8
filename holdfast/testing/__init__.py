"""Helps to test programs that use Holdfast.

``TestBus`` runs handlers in memory, in virtual time. ``embedded`` is a real
broker inside the test's process: the same code as in production, fsync
included, gone when the block ends. ``embedded_sync`` is the same for synchronous programs.
"""

from __future__ import annotations

from holdfast.testing.bus import TestBus
from holdfast.testing.clock import VirtualClock
from holdfast.testing.embedded import embedded, embedded_broker, embedded_broker_sync, embedded_sync
from holdfast.testing.sync_bus import SyncTestBus

__all__ = [
    "SyncTestBus",
    "TestBus",
    "VirtualClock",
    "embedded",
    "embedded_broker",
    "embedded_broker_sync",
    "embedded_sync",
]
