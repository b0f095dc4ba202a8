"""Serves a directory with the S3 calls that brokers make: ``python file_server.py DIR PORT LATENCY``.

Unlike moto, this server keeps its objects when it is killed, and it costs too little processor time to
distort a drill. It checks no signature. It prints one line for each request.
"""

from __future__ import annotations

import os
import sys
import tempfile
import time
from contextlib import suppress
from http import HTTPStatus
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from urllib.parse import parse_qs, quote, unquote, urlsplit

_PREFIX = "object-"


class _Server(ThreadingHTTPServer):
    request_queue_size = 128

    def __init__(self, directory: Path, port: int, latency_s: float) -> None:
        super().__init__(("127.0.0.1", port), _Handler)
        self.directory, self.latency_s = directory, latency_s


class _Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True
    server: _Server

    def do_PUT(self) -> None:
        data = self._body()
        if self._key:
            with tempfile.NamedTemporaryFile(dir=self.server.directory, delete=False) as file:
                file.write(data)
            os.replace(file.name, self._file(self._key))
        self._answer("")

    def do_GET(self) -> None:
        if not self._key:
            self._list(parse_qs(urlsplit(self.path).query).get("prefix", [""])[0])
            return
        try:
            file = self._file(self._key).open("rb")
        except FileNotFoundError:
            self._answer("<Error><Code>NoSuchKey</Code></Error>", HTTPStatus.NOT_FOUND)
            return
        with file:
            size = os.fstat(file.fileno()).st_size
            first, _, last = self.headers.get("Range", "").removeprefix("bytes=").partition("-")
            start, end = int(first or 0), min(size, int(last or size) + 1)
            status = HTTPStatus.PARTIAL_CONTENT if first else HTTPStatus.OK
            self._begin(status, end - start, f"bytes {start}-{end - 1}/{size}" if first else "")
            self.connection.sendfile(file, start, end - start or None)

    def do_DELETE(self) -> None:
        self._file(self._key).unlink(missing_ok=True)
        self._answer("", HTTPStatus.NO_CONTENT)

    def _list(self, prefix: str) -> None:
        sizes = {}
        for path in self.server.directory.glob(f"{self._file(prefix).name}*"):
            with suppress(FileNotFoundError):
                sizes[path.name] = path.stat().st_size
        contents = "".join(
            f"<Contents><Key>{unquote(name.removeprefix(_PREFIX))}</Key><Size>{size}</Size>"
            "<LastModified>2000-01-01T00:00:00Z</LastModified></Contents>"
            for name, size in sorted(sizes.items())
        )
        self._answer(f"<ListBucketResult>{contents}</ListBucketResult>")

    @property
    def _key(self) -> str:
        return unquote(urlsplit(self.path).path[1:].partition("/")[2])

    def _file(self, key: str) -> Path:
        return self.server.directory / (_PREFIX + quote(key, safe=""))

    def _body(self) -> bytes:
        length = int(self.headers.get("Content-Length", 0))
        data = self.rfile.read(length)
        if len(data) < length:
            raise ConnectionError("the client went away in the middle of a request")
        return data

    def _answer(self, text: str, status: HTTPStatus = HTTPStatus.OK) -> None:
        self._begin(status, len(text.encode()))
        self.wfile.write(text.encode())

    def _begin(self, status: HTTPStatus, length: int, content_range: str = "") -> None:
        time.sleep(self.server.latency_s)
        self.send_response(status)
        self.send_header("Content-Length", str(length))
        self.send_header("ETag", '"0"')
        if content_range:
            self.send_header("Content-Range", content_range)
        self.end_headers()


if __name__ == "__main__":
    _Server(Path(sys.argv[1]), int(sys.argv[2]), float(sys.argv[3])).serve_forever()
