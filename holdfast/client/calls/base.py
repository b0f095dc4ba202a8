"""Declares what the modules of this folder may use of ``Client``, which inherits from all of them."""

from __future__ import annotations

from holdfast.client.options import ClientOptions
from holdfast.client.transport.connection import Connection
from holdfast.client.transport.effects import Effects


class Calls:
    """Is the base of each group of ``Client``'s methods."""

    options: ClientOptions
    _effects: Effects

    @property
    def _connected(self) -> Connection:
        """Return the connection of the open client."""
        raise NotImplementedError
