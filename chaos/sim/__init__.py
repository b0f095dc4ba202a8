"""The simulator: many engines, one thread, virtual time, seeded faults.

``SimCluster`` runs real engines over in-memory stores and links. The same seed
gives the same run, step by step: nothing depends on the order of a set, on the hash
seed or on the real clock, and a test compares two processes.

The real code runs down to three ports: the store (in memory, rows only), the transport between brokers (whole
frames, large appends encoded as for TCP), and the client's channel. What lies below them is for drills and
integration tests.
"""

from holdfast.chaos.sim.cluster import Divergence, SimCall, SimCluster, SimNode
from holdfast.chaos.sim.environment.network import SimNetwork, SimTransport
from holdfast.chaos.sim.environment.world import NodeClock, World
from holdfast.chaos.sim.machine import LedgerMachine, record_op

__all__ = [
    "Divergence",
    "LedgerMachine",
    "NodeClock",
    "SimCall",
    "SimCluster",
    "SimNetwork",
    "SimNode",
    "SimTransport",
    "World",
    "record_op",
]
