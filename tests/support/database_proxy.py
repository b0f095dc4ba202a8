"""A proxy on loopback whose open connections can fall silent, while new ones still reach the server."""

import ctypes
import socket
import struct
import threading
from contextlib import suppress

SO_ATTACH_FILTER, SO_DETACH_FILTER = 26, 27
#: This program for Linux's packet filter has the one instruction "keep no byte".
DROP_ALL = ctypes.create_string_buffer(struct.pack("HBBI", 6, 0, 0, 0))
#: With these limits in place of the real ones, a silent connection fails after a second.
SHORT_LIMITS = {"TCP_KEEPIDLE": 1, "TCP_KEEPINTVL": 1, "TCP_KEEPCNT": 1, "TCP_USER_TIMEOUT": 1_000}


class DatabaseProxy:
    def __init__(self, server_port):
        self._door = socket.create_server(("127.0.0.1", 0))
        self.port = self._door.getsockname()[1]
        self._pairs, self._silent = [], set()
        threading.Thread(target=self._accept, args=[server_port], daemon=True).start()

    def close(self):
        for end in [self._door, *(end for pair in self._pairs for end in pair)]:
            # The packet filter would outlive the closed socket, whose peer could then wait for 100 s.
            with suppress(OSError):
                end.setsockopt(socket.SOL_SOCKET, SO_DETACH_FILTER, 0)
            with suppress(OSError):
                end.shutdown(socket.SHUT_RDWR)
            end.close()

    def lose_machine(self):
        """Answer no packet of the open connections. Their sessions and locks end, as in a failover."""
        for client, _ in self._pairs:
            program = struct.pack("HP", 1, ctypes.addressof(DROP_ALL))
            client.setsockopt(socket.SOL_SOCKET, SO_ATTACH_FILTER, program)
        self.hang()

    def hang(self):
        """Acknowledge the packets of the open connections, but pass nothing on."""
        for client, server in list(self._pairs):
            self._silent.update((client, server))
            with suppress(OSError):
                server.shutdown(socket.SHUT_RDWR)

    def _accept(self, server_port):
        with suppress(OSError):
            while True:
                pair = self._door.accept()[0], socket.create_connection(("127.0.0.1", server_port))
                self._pairs.append(pair)
                for ends in (pair, pair[::-1]):
                    threading.Thread(target=self._pump, args=ends, daemon=True).start()

    def _pump(self, source, target):
        with suppress(OSError):
            while (data := source.recv(65536)) and source not in self._silent:
                target.sendall(data)
            if source not in self._silent:
                target.shutdown(socket.SHUT_RDWR)
