"""Starts, kills and restarts an S3 server that has one bucket."""

from __future__ import annotations

import os
import subprocess
import sys
import time
from contextlib import closing, suppress
from http import HTTPStatus
from http.client import HTTPConnection
from pathlib import Path
from typing import Self

import msgspec

from holdfast.chaos.keeper import Keeper
from holdfast.chaos.ports import free_ports
from holdfast.chaos.s3 import file_server
from holdfast.errors import InternalError

_BUCKET = "archive"
_KEY = "holdfast"
_SEAWEED_PARTS = ("s3", "master", "volume", "filer")
_START_SECONDS = 90.0


class S3Server:
    """Runs a server while the context is open. The server also ends if this process is killed."""

    url = f"s3://{_BUCKET}/bus"

    def __init__(self, directory: Path) -> None:
        directory.mkdir()
        self._directory = directory
        self._log = directory.with_suffix(".log")
        (self._port,) = free_ports(1, run=8)
        self._keeper = Keeper()
        self._process: subprocess.Popen[bytes] | None = None

    @property
    def environment(self) -> dict[str, str]:
        """Return the variables of a client. With static credentials, it asks no metadata service."""
        # All three names are set, so that none is inherited from the user's shell.
        names = ("AWS_ENDPOINT", "AWS_ENDPOINT_URL", "AWS_ENDPOINT_URL_S3")
        return dict.fromkeys(names, f"http://127.0.0.1:{self._port}") | {
            "AWS_ALLOW_HTTP": "true",
            "AWS_REGION": "us-east-1",
            "AWS_ACCESS_KEY_ID": _KEY,
            "AWS_SECRET_ACCESS_KEY": _KEY,
        }

    def __enter__(self) -> Self:
        self.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.kill()

    def start(self) -> None:
        """Start the server on the data that it had, and wait until it stores objects."""
        with self._log.open("ab") as log:
            self._process = subprocess.Popen(
                self._command(),
                cwd=self._directory,
                env={name: value for name, value in os.environ.items() if not name.startswith("AWS_")},
                stdout=log,
                stderr=log,
                start_new_session=True,
            )
        self._keeper.keep([self._process.pid])
        deadline = time.monotonic() + _START_SECONDS
        while not (self._put(f"/{_BUCKET}") and self._put(f"/{_BUCKET}/probe", bytes(4096))):
            if self._process.poll() is not None or time.monotonic() > deadline:
                self.kill()
                raise InternalError(f"the S3 server did not start:\n{self._log.read_text()[-2000:]}")
            time.sleep(0.1)

    def kill(self) -> None:
        """Send SIGKILL, and wait for the end."""
        self._keeper.close()
        if self._process is not None:
            self._process.wait()

    def _put(self, path: str, body: bytes = b"") -> bool:
        with suppress(OSError), closing(HTTPConnection("127.0.0.1", self._port, timeout=10)) as connection:
            connection.request("PUT", path, body)
            return connection.getresponse().status in (HTTPStatus.OK, HTTPStatus.CONFLICT)
        return False

    def _command(self) -> list[str]:
        raise NotImplementedError


class FileServer(S3Server):
    """Runs ``file_server.py``, which delays each answer by ``latency_s``."""

    def __init__(self, directory: Path, latency_s: float = 0.0) -> None:
        super().__init__(directory)
        self._latency_s = latency_s

    def requests(self) -> int:
        """Count the requests that the server has answered."""
        return self._log.read_text().count(' HTTP/1.1" ')

    def _command(self) -> list[str]:
        return [sys.executable, file_server.__file__, ".", str(self._port), str(self._latency_s)]


class SeaweedFS(S3Server):
    """Runs the program ``weed``, without its telemetry. It checks the signatures of the brokers' requests."""

    def kill(self) -> None:
        super().kill()
        # The program has no option that moves these sockets into its directory.
        for number, part in enumerate(_SEAWEED_PARTS):
            Path(f"/tmp/seaweedfs-{part}-grpc-{self._port + 2 * number + 1}.sock").unlink(missing_ok=True)

    def _command(self) -> list[str]:
        keys = [{"accessKey": _KEY, "secretKey": _KEY}]
        # The requests that create and probe the bucket are not signed.
        identities = [
            {"name": "brokers", "credentials": keys, "actions": ["Read", "Write", "List"]},
            {"name": "anonymous", "actions": ["Admin"]},
        ]
        (self._directory / "s3.json").write_bytes(msgspec.json.encode({"identities": identities}))
        ports = [f"{part}.port{kind}" for part in _SEAWEED_PARTS for kind in ("", ".grpc")]
        return [
            *("weed", "-logtostderr", "server", "-dir=.", "-ip=127.0.0.1", "-ip.bind=127.0.0.1"),
            *("-master.telemetry=false", "-master.peers=none", "-master.volumeSizeLimitMB=64"),
            *("-volume.max=32", "-filer.localSocket=filer.sock"),
            *("-s3", "-s3.config=s3.json", "-s3.port.iceberg=0", "-s3.localSocket=s3.sock"),
            *(f"-{name}={port}" for port, name in enumerate(ports, self._port)),
        ]
