"""Runs an S3 server that can answer in the ways in which real stores differ."""

import threading
from contextlib import contextmanager

from holdfast.chaos.s3 import file_server


class _Handler(file_server._Handler):
    def parse_request(self):
        super().parse_request()
        refusal = self.server.refuses.get("LIST" if "list-type" in self.path else self.command)
        if refusal:
            self._body()
            self._answer(f"<Error><Code>{refusal[1]}</Code></Error>", refusal[0])
        return not refusal

    def do_HEAD(self):
        self._answer("", 200 if self._file(self._key).exists() else 404)

    def end_headers(self):
        if self.server.version:
            self.send_header("x-amz-version-id", self.server.version)
        super().end_headers()


@contextmanager
def odd_store(folder, monkeypatch):
    """Yield a server. Set its ``version``, or put a status and a code for a method into ``refuses``."""
    with file_server._Server(folder, 0, 0) as server:
        server.RequestHandlerClass, server.refuses, server.version = _Handler, {}, ""
        monkeypatch.setenv("AWS_ENDPOINT", f"http://127.0.0.1:{server.server_port}")
        monkeypatch.setenv("AWS_ALLOW_HTTP", "true")
        monkeypatch.setenv("AWS_ACCESS_KEY_ID", "key")
        monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "sesame")
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        try:
            yield server
        finally:
            server.shutdown()
