"""Backups in an object store, against a local server that speaks S3."""

from __future__ import annotations

import logging
import os
import socket
import urllib.request
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

import obstore.store
import pytest

import holdfast
from holdfast.backup import prune, restore, verify
from holdfast.chaos.s3.servers import FileServer
from holdfast.errors import ConfigurationError, FailedPreconditionError, StorageError
from holdfast.file_stores.targets import open_target
from holdfast.rpc.process.broker import Broker
from holdfast.rpc.settings import make

from .kit import running


@pytest.fixture
def bucket(monkeypatch: pytest.MonkeyPatch) -> Iterator[str]:
    """The URL of an empty bucket."""
    from moto.server import ThreadedMotoServer

    logging.getLogger("werkzeug").setLevel(logging.ERROR)
    server = ThreadedMotoServer(ip_address="127.0.0.1", port=0)
    server.start()
    try:
        host, port = server.get_host_and_port()
        endpoint = f"http://{host}:{port}"
        monkeypatch.setenv("AWS_ENDPOINT", endpoint)
        monkeypatch.setenv("AWS_REGION", "us-east-1")
        monkeypatch.setenv("AWS_ALLOW_HTTP", "true")
        monkeypatch.setenv("AWS_ACCESS_KEY_ID", "test")
        monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "test")
        with urllib.request.urlopen(urllib.request.Request(f"{endpoint}/backups", method="PUT")):
            yield "s3://backups"
    finally:
        server.stop()


async def test_a_backup_in_an_object_store_comes_back(tmp_path: Path, bucket: str) -> None:
    place = f"{bucket}/bus/daily"
    async with Broker(make(listen="127.0.0.1:0", data_dir=tmp_path / "live")) as broker:
        await broker.wait_ready()
        async with holdfast.connect(broker.client_address) as bus:
            await bus.create_topic("t")
            for value in (b"1", b"2"):
                await bus.publish("t", value)
                await bus.backup(place, full=True)
            with pytest.raises(StorageError, match="cannot list s3://elsewhere/x"):
                await bus.backup("s3://elsewhere/x")
    found = verify(place)
    assert found.points == 2
    assert found.problems == ()
    assert prune(place, keep=0).points == 1
    assert verify(place).points == 1
    with pytest.raises(StorageError, match=f"no backup at {bucket}/other"):
        verify(f"{bucket}/other")
    restore(place, tmp_path / "new")
    async with Broker(make(listen="127.0.0.1:0", data_dir=tmp_path / "new")) as broker:
        await broker.wait_ready()
        async with holdfast.connect(broker.client_address) as bus:
            assert [record.value async for record in bus.replay("t")] == [b"1", b"2"]


def test_a_url_that_names_no_store_is_refused() -> None:
    with pytest.raises(ConfigurationError, match="sftp://host/x names no object store"):
        verify("sftp://host/x")


async def test_a_folder_of_a_web_console_is_empty_and_other_objects_are_refused(
    tmp_path: Path, bucket: str
) -> None:
    for name in ("console/", "photos/cat.jpg"):
        url = f"{os.environ['AWS_ENDPOINT']}/backups/{name}"
        urllib.request.urlopen(urllib.request.Request(url, b"", method="PUT")).close()
    async with running(tmp_path / "live") as (_, bus):
        await bus.backup(f"{bucket}/console")
        with pytest.raises(FailedPreconditionError, match=r"other files \(cat.jpg\)"):
            await bus.backup(f"{bucket}/photos")
    assert verify(f"{bucket}/console").problems == ()
    assert open_target(f"{bucket}/photos").names() == ["cat.jpg"]


def test_an_endpoint_without_tls_names_its_variable(bucket: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("AWS_ALLOW_HTTP")
    with pytest.raises(StorageError, match="needs AWS_ALLOW_HTTP=true"):
        verify(f"{bucket}/bus")


def test_an_outage_is_retriable_and_a_refusal_is_not(bucket: str, monkeypatch: pytest.MonkeyPatch) -> None:
    with pytest.raises(
        StorageError, match=r"\(NoSuchBucket: The specified bucket does not exist\)"
    ) as refused:
        verify("s3://elsewhere/x")
    assert not refused.value.retriable

    monkeypatch.setattr(
        obstore.store, "from_url", partial(obstore.store.from_url, retry_config={"max_retries": 1})
    )
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        monkeypatch.setenv("AWS_ENDPOINT", f"http://127.0.0.1:{closed.getsockname()[1]}")
        with pytest.raises(StorageError) as down:
            verify(f"{bucket}/bus")
    assert down.value.retriable


def test_a_connection_that_breaks_in_the_middle_of_an_object_is_retriable(
    bucket: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    class Truncating(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            self.send_response(200)
            self.send_header("Content-Length", "100")
            self.end_headers()
            self.wfile.write(b"half")

    with HTTPServer(("127.0.0.1", 0), Truncating) as server, ThreadPoolExecutor(1) as pool:
        monkeypatch.setenv("AWS_ENDPOINT", f"http://127.0.0.1:{server.server_port}")
        pool.submit(server.handle_request)
        with pytest.raises(StorageError) as broken:
            open_target(f"{bucket}/bus").read("holdfast-backup.json")
    assert broken.value.retriable, broken.value


def test_a_large_object_takes_one_request_so_that_a_crash_leaves_no_hidden_parts(tmp_path, monkeypatch):
    data = bytes(16 << 20)
    with FileServer(tmp_path / "s3") as server:
        for name, value in server.environment.items():
            monkeypatch.setenv(name, value)
        before, target = server.requests(), open_target(server.url)
        target.write("large", data)
        assert server.requests() == before + 1
        assert target.read("large") == data
