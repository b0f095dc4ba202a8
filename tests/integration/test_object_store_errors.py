"""Checks that the errors of an object store show no credentials."""

import threading
from http.server import BaseHTTPRequestHandler, HTTPServer

import pytest

from holdfast.backup.object_store import ObjectStore
from holdfast.errors import StorageError


class Refusing(BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(403)
        self.end_headers()


def test_a_failed_request_shows_no_password(monkeypatch):
    with HTTPServer(("127.0.0.1", 0), Refusing) as server:
        monkeypatch.setenv("AWS_ENDPOINT", f"http://user:sesame@127.0.0.1:{server.server_port}")
        monkeypatch.setenv("AWS_ALLOW_HTTP", "true")
        monkeypatch.setenv("AWS_ACCESS_KEY_ID", "key")
        monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "sesame")
        threading.Thread(target=server.handle_request, daemon=True).start()
        with pytest.raises(StorageError, match="403 Forbidden") as refused:
            ObjectStore("s3://key:sesame@bucket/bus").read("object")
    assert "sesame" not in str(refused.value)
