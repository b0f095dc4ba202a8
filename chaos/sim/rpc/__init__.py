"""gRPC between simulated clients and nodes: the real handlers and the real client library, no sockets.

What is kept of gRPC: messages of one connection arrive in order or not at all,
flow control, deadlines, statuses with their metadata, what cancelling does at
both ends, refused and hanging connections, and keepalive.
"""

from holdfast.chaos.sim.rpc.channel import open_channel
from holdfast.chaos.sim.rpc.network import ClientNetwork
from holdfast.chaos.sim.rpc.server import SimServer

__all__ = ["ClientNetwork", "SimServer", "open_channel"]
