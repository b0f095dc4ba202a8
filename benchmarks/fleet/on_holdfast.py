"""Runs Holdfast's clients with the same work as those of NATS.

The drill's clients also poll outboxes and probe gRPC's queue, for which only Holdfast would pay here.
"""

from __future__ import annotations

from holdfast.chaos.fleet import host, on_holdfast


class Clients(on_holdfast.Clients):
    """Makes the clients of one process. No publisher has an outbox."""

    def publisher(self, number: int) -> on_holdfast.Publisher:
        return on_holdfast.Publisher(self._plan, number)

    async def drain_input(self) -> None:
        """Return at once, because input that waits in gRPC's queue adds to the delays of the events."""


if __name__ == "__main__":
    host.main(Clients)
