"""A name server for channels under test: ``dns://127.0.0.1:PORT/any.name:7450``."""

from __future__ import annotations

import asyncio
import socket
import struct

_A = 1
_FOUND, _UNKNOWN = 0x8180, 0x8183


class NameServer(asyncio.DatagramProtocol):
    """Answers every name with the same IPv4 addresses; without any, that there is no such name."""

    def __init__(self) -> None:
        self.addresses: list[str] = []
        self.asked = asyncio.Event()

    async def __aenter__(self) -> NameServer:
        loop = asyncio.get_running_loop()
        self._transport, _ = await loop.create_datagram_endpoint(lambda: self, ("127.0.0.1", 0))
        return self

    async def __aexit__(self, *_: object) -> None:
        self._transport.close()

    def target(self, port: int) -> str:
        """What to connect to, so that this server is asked."""
        own = self._transport.get_extra_info("sockname")[1]
        return f"dns://127.0.0.1:{own}/broker.test:{port}"

    def datagram_received(self, data: bytes, addr: tuple[str, int]) -> None:
        end = data.index(0, 12) + 5  # the name, a zero, type and class
        (kind,) = struct.unpack_from(">H", data, end - 4)
        found = self.addresses if kind == _A else []
        flags = _FOUND if self.addresses else _UNKNOWN
        answer = data[:2] + struct.pack(">5H", flags, 1, len(found), 0, 0) + data[12:end]
        for address in found:
            answer += struct.pack(">3HIH", 0xC00C, _A, 1, 0, 4) + socket.inet_aton(address)
        self._transport.sendto(answer, addr)
        self.asked.set()
