"""Answers HTTP requests with plain text, for metrics and probes."""

from __future__ import annotations

import socket
from collections.abc import Callable
from http.server import BaseHTTPRequestHandler
from socketserver import ThreadingTCPServer

from holdfast.common.members import Address

#: A connection that sends no request ends after this time.
_PATIENCE_S = 30.0


def text_server(
    address: Address, answer: Callable[[str], tuple[int, bytes]], content_type: str = "text/plain"
) -> ThreadingTCPServer:
    """Bind a server, or raise ``OSError``. ``answer`` returns the status and the text for a path."""

    class Handler(BaseHTTPRequestHandler):
        timeout = _PATIENCE_S

        def do_GET(self) -> None:
            status, text = answer(self.path.partition("?")[0])
            try:
                self.send_response(status)
                self.send_header("Content-Type", content_type)
                self.send_header("Content-Length", str(len(text)))
                self.end_headers()
                if self.command == "GET":
                    self.wfile.write(text)
            except OSError:
                self.close_connection = True  # The caller has given up.

        do_HEAD = do_GET

        def log_message(self, format: str, *args: object) -> None:
            """Log nothing: there is a request every few seconds."""

    family, _, _, _, place = socket.getaddrinfo(*address, type=socket.SOCK_STREAM, flags=socket.AI_PASSIVE)[0]

    class Server(ThreadingTCPServer):
        address_family = family
        allow_reuse_address = True
        daemon_threads = True
        block_on_close = False

        def server_bind(self) -> None:
            if address.host == "::" and socket.has_dualstack_ipv6():  # Some systems default to IPv6 alone.
                self.socket.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 0)
            super().server_bind()

    return Server(place, Handler)  # type: ignore[arg-type]
