"""Runs the web application, a worker and a stand-in for the API in one process, until Ctrl-C."""

import argparse
import logging
import subprocess
import sys
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from flask import Flask
from sqlalchemy import select
from werkzeug.serving import make_server

from holdfast import Record

from . import stand_in, translator
from .app import db
from .models import Document
from .web import app
from .worker import bus

SAMPLES = [
    ("large", "a page\n" * 100),
    ("unlucky", "crash"),
    ("unlucky", "leak"),
    ("unlucky", "hang"),
    ("small", "hello\nworld"),
]
NEWS = {"documents.ready": "is ready", "documents.dead": "has failed", "documents.late": "is late"}


@bus.subscriber(list(NEWS), group="documents.print", start="earliest")
def print_news(record: Record) -> None:
    if record.key and (document := db.session.get(Document, record.key.decode())):
        print(f"{document.customer}: {document.id} {NEWS[record.topic]}", flush=True)


@contextmanager
def serving(application: Flask, port: int) -> Iterator[str]:
    """Serve an application on a thread, and yield its URL."""
    server = make_server("127.0.0.1", port, application, threaded=True)
    threading.Thread(target=server.serve_forever).start()
    try:
        yield f"http://127.0.0.1:{server.port}"
    finally:
        server.shutdown()


def set_up() -> None:
    """Create the topics and the tables, and upload the samples if there is no document yet."""
    apply = [sys.executable, "-m", "holdfast.cli", "apply", str(Path(__file__).with_name("bus.toml"))]
    if status := subprocess.call([*apply, "--yes"], stdout=subprocess.DEVNULL):
        sys.exit(status)
    with app.app_context():
        db.create_all()
        if db.session.scalar(select(Document.id).limit(1)) is None:
            for customer, content in SAMPLES:
                app.test_client().post(f"/customers/{customer}/documents", data=content)


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m documents", description=__doc__)
    parser.add_argument("--port", type=int, default=8000, help="the port of the web application")
    parser.add_argument("--quota", type=int, default=stand_in.QUOTA, help="the API's calls per second")
    options = parser.parse_args()
    if options.quota < 0:
        parser.error("--quota must be 0 or more")
    logging.basicConfig(filename="documents.log", level="INFO", format="%(asctime)s %(name)s: %(message)s")
    set_up()
    with serving(stand_in.create_app(options.quota), 0) as api, serving(app, options.port) as web, bus:
        translator.api.base_url = api
        print(f"Serving {web} until Ctrl-C. The log is in documents.log.", flush=True)
        bus.run()


if __name__ == "__main__":
    main()
