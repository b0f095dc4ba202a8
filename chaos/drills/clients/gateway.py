"""Carries the program's connections, so that the drill can balance them and can lose answers."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial

_HOST = "127.0.0.1"


@dataclass(eq=False, slots=True)
class _Connection:
    program: asyncio.StreamWriter
    broker: asyncio.StreamWriter
    loses_answers: bool = False

    def cut(self) -> None:
        self.program.transport.abort()
        self.broker.transport.abort()


class Gateway:
    """Forwards TCP to the brokers, whose ports it gets by their node ids."""

    def __init__(self, ports: Mapping[str, int]) -> None:
        self._ports = ports
        self._servers: list[asyncio.Server] = []
        self._connections: set[_Connection] = set()

    async def listen(self, nodes: Sequence[str]) -> str:
        """Open an address whose connections go to these brokers in turn, and return the address.

        Like a TCP load balancer, the gateway skips a broker that refuses connections, but not a frozen one.
        """
        server = await asyncio.start_server(partial(self._carry, deque(nodes)), _HOST, 0)
        self._servers.append(server)
        return f"{_HOST}:{server.sockets[0].getsockname()[1]}"

    def lose_answers(self) -> None:
        """Drop all that brokers send on the open connections from now on."""
        for connection in self._connections:
            connection.loses_answers = True

    def cut(self) -> None:
        """Break the open connections."""
        for connection in self._connections:
            connection.cut()

    def close(self) -> None:
        """Stop listening, and break the open connections."""
        for server in self._servers:
            server.close()
        self.cut()

    async def _carry(
        self, nodes: deque[str], requests: asyncio.StreamReader, program: asyncio.StreamWriter
    ) -> None:
        for _ in range(len(nodes)):
            node = nodes[0]
            nodes.rotate(-1)
            with suppress(OSError):  # The broker is dead, so the next one gets the connection.
                answers, broker = await asyncio.open_connection(_HOST, self._ports[node])
                break
        else:
            program.transport.abort()
            return
        connection = _Connection(program, broker)
        self._connections.add(connection)
        await asyncio.gather(
            self._pump(connection, requests, broker), self._pump(connection, answers, program)
        )
        self._connections.remove(connection)

    async def _pump(
        self, connection: _Connection, source: asyncio.StreamReader, sink: asyncio.StreamWriter
    ) -> None:
        with suppress(OSError):  # The cut below tells the other end.
            while data := await source.read(1 << 16):
                if connection.loses_answers and sink is connection.program:
                    continue
                sink.write(data)
                await sink.drain()
        connection.cut()
