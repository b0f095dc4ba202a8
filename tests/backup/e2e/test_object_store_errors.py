"""Checks how the refusals of an object store and mistakes in its settings are reported."""

import base64
import hashlib

import pytest

from holdfast.errors import StorageError
from holdfast.file_stores.object_store import ObjectStore
from tests.support.odd_store import odd_store

URL = "s3://bucket/bus"


@pytest.fixture
def server(tmp_path, monkeypatch):
    with odd_store(tmp_path, monkeypatch) as server:
        yield server


def test_a_failed_request_shows_no_password(server, monkeypatch):
    monkeypatch.setenv("AWS_ENDPOINT", f"http://user:sesame@127.0.0.1:{server.server_port}")
    server.refuses["GET"] = 403, "AccessDenied"
    with pytest.raises(StorageError, match="403 Forbidden") as refused:
        ObjectStore("s3://key:sesame@bucket/bus").read("object")
    assert "sesame" not in str(refused.value)


@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("AWS_ENDPOINT", "127.0.0.1:{}"),
        ("AWS_ACCESS_KEY_ID", "sesame\n"),
        ("AWS_SESSION_TOKEN", "sesame\r\n"),
    ],
)
def test_a_setting_at_which_the_library_panics_is_named(server, monkeypatch, name, value):
    monkeypatch.setenv(name, value.format(server.server_port))
    store = ObjectStore(URL)
    for request, *more in (
        [store.read],
        [store.read_range, 0, 1],
        [store.write, b""],
        [store.names],
        [store.delete],
    ):
        with pytest.raises(StorageError, match=name) as refused:
            request("object", *more)
        assert "sesame" not in str(refused.value)


@pytest.mark.parametrize(("code", "retriable"), [("RequestTimeout", True), ("InvalidArgument", False)])
def test_a_stalled_upload_may_be_retried(server, code, retriable):
    server.refuses["PUT"] = 400, code
    with pytest.raises(StorageError, match=code) as refused:
        ObjectStore(URL).write("object", b"data")
    assert refused.value.retriable == retriable


def test_a_bucket_with_object_lock_gets_checksums_after_one_refusal(server):
    store = ObjectStore(URL)
    store.write("unlocked", b"data")
    server.is_locked = True
    store.write("first", b"data")
    store.write("second", b"data")
    assert store.read("first") == store.read("second") == b"data"
    checksum = base64.b64encode(hashlib.sha256(b"data").digest()).decode()
    assert server.checksums == [None, None, checksum, checksum]


def test_a_refusal_keeps_the_message_of_the_store_as_one_line_of_text(server):
    server.refuses["PUT"] = 400, "InvalidRequest", "Use the key &apos;backups&apos;\n\x1b[2Jinstead"
    with pytest.raises(StorageError) as refused:
        ObjectStore(URL).write("object", b"data")
    assert str(refused.value).endswith("Bad Request (InvalidRequest: Use the key 'backups' [2Jinstead)")


@pytest.mark.parametrize("setting", ["true", "false"])
def test_a_deletion_needs_no_bulk_call(server, monkeypatch, setting):
    monkeypatch.setenv("AWS_DISABLE_BULK_DELETE", setting)
    server.refuses["POST"] = 404, "NoSuchBucket"
    store = ObjectStore(URL)
    store.write("object", b"data")
    store.delete("object")
    assert store.names() == []


def test_a_404_counts_as_a_deletion_only_if_the_object_is_gone(server):
    server.refuses["DELETE"] = 404, "NotFound"
    store = ObjectStore(URL)
    store.delete("object")
    store.write("object", b"data")
    with pytest.raises(StorageError, match="keeps the object"):
        store.delete("object")


@pytest.mark.parametrize(("version", "keeps"), [("", False), ("null", False), ("3HL4kqtJ", True)])
def test_writes_and_reads_show_whether_a_bucket_keeps_versions(server, version, keeps):
    server.version, writer, reader = version, ObjectStore(URL), ObjectStore(URL)
    writer.write("object", b"data")
    reader.read("object")
    assert writer.keeps_versions == reader.keeps_versions == keeps
