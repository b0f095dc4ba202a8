"""Tests the pipeline without a broker: `pytest documents`. Set TEST_DATABASE_URL to use PostgreSQL."""

import json
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import httpx
import pytest
from sqlalchemy import select
from werkzeug.http import http_date

from . import parsing, settings, translator, web, worker
from .app import app, db
from .events import Job, PageJob
from .models import Page
from .worker import bus

client = web.app.test_client()


def upload(content, customer="ada"):
    return client.post(f"/customers/{customer}/documents", data=content).json["id"]


def show(key):
    return client.get(f"/documents/{key}").json


def keys(records):
    return [record.key.decode() for record in records]


def call_at_once(handler, jobs):
    """Call a handler with each job on a thread of its own, as several workers would."""

    def call(job):
        with app.app_context():
            handler(job)

    with ThreadPoolExecutor(len(jobs)) as threads:
        list(threads.map(call, jobs))


def test_a_document_becomes_ready(test):
    key = upload("hello\nworld")
    test.advance(1)
    assert show(key)["translation"] == "HELLO\nWORLD"
    assert len(test.records("documents.ready")) == 1


@pytest.mark.parametrize("content", ["", "\n\n"])
def test_an_empty_document_becomes_ready(test, content):
    key = upload(content)
    test.advance(1)
    assert (show(key)["status"], keys(test.records("documents.ready"))) == ("ready", [key])


def test_repeated_records_change_nothing(test, answers):
    key = upload("hello\nworld")
    test.advance(1)
    for step in ("parse", "translate", "bill"):
        bus.seek_group(f"documents.{step}", to="earliest")
    test.advance(1)
    assert len(test.calls("documents.translate")) == 4
    assert (answers, show(key)["cents"], keys(test.records("documents.ready"))) == ([200] * 2, 2, [key])


@pytest.mark.parametrize(
    ("content", "error", "logged"),
    [
        ("crash", "status -11", "in split"),
        (b"\xff", "status 1", "UnicodeDecodeError"),
        pytest.param("x" * 10_001, "status 413", "documents.dead", id="long page"),
        pytest.param("leak", "status 1", "MemoryError", marks=pytest.mark.skipif("sys.platform != 'linux'")),
    ],
)
def test_a_bad_document_fails_alone_and_at_once(test, caplog, content, error, logged):
    bad, good = upload(content), upload("hello")
    test.advance(1)
    assert (show(bad)["status"], show(good)["status"]) == ("failed", "ready")
    assert show(bad)["error"].endswith(error)
    assert logged in caplog.text


def test_a_hanging_parser_is_killed(test, monkeypatch):
    monkeypatch.setattr(settings, "PARSE_SECONDS", 0.1)
    key = upload("hang")
    test.advance(1)
    assert show(key)["error"].endswith("the parser took more than 0.1 s")


def test_a_hanging_parser_ends_without_its_worker():
    command = [sys.executable, parsing.PARSER, "0.1"]
    child = subprocess.run(command, input=b"hang", capture_output=True, timeout=60, check=False)
    assert b"Timeout" in child.stderr


def test_a_parser_that_is_killed_from_outside_gets_a_retry(test, monkeypatch, tmp_path):
    (killed := tmp_path / "killed.py").write_text("import os; os.kill(os.getpid(), 9)")
    with monkeypatch.context() as patch:
        patch.setattr(parsing, "PARSER", killed)
        key = upload("hello")
        test.settle()
    test.advance(5)
    assert (test.attempts("documents.parse"), show(key)["status"]) == ([1, 2], "ready")


def test_concurrent_calls_fan_out_once_and_send_one_ready_event(test, monkeypatch):
    together = threading.Barrier(8, timeout=60)

    def after_all_have_begun(result):
        together.wait()
        return result

    key = upload("a\nb\nc\nd")
    with monkeypatch.context() as patch:
        patch.setattr(worker, "parse_in_child", lambda *_: after_all_have_begun(list("abcd")))
        patch.setattr(translator, "translate", lambda text: after_all_have_begun(text.upper()))
        call_at_once(worker.parse, [Job(key, 1)] * 8)
        call_at_once(worker.translate, [PageJob(key, 1, number) for number in range(4)] * 2)
    assert show(key)["translation"] == "A\nB\nC\nD"
    test.advance(1)
    assert (len(test.records("documents.pages")), keys(test.records("documents.ready"))) == (4, [key])


@pytest.mark.parametrize("quota", [0])
def test_a_refused_page_waits_as_told_and_uses_no_attempt(test):
    upload("hello")
    test.advance(39)
    assert test.attempts("documents.translate") == [1] * 20


def test_retry_after_may_hold_anything():
    headers = ["7", "0", "", "soon", "-1", "9" * 20, http_date(0), http_date(time.time() + 200_000)]
    assert [translator.seconds_to_wait(each) for each in headers] == [7, 1, 30, 30, 30, 86_400, 1, 86_400]


def test_a_redrive_finishes_a_document_after_a_long_outage(test, monkeypatch):
    with monkeypatch.context() as patch:
        down = httpx.MockTransport(lambda _: httpx.Response(500))
        patch.setattr(translator, "api", httpx.Client(transport=down, base_url="http://api"))
        key = upload("hello")
        test.advance("7m")
        assert show(key)["status"] == "working"
        test.advance("5m")
        assert show(key)["status"] == "failed"
    bus.redrive_dead_letters("documents.dead")
    test.advance(1)
    assert (show(key)["status"], show(key)["error"]) == ("ready", None)


def test_a_small_customer_overtakes_a_large_one_within_the_quota(test, answers):
    large = upload("page\n" * 60, "large")
    test.settle()
    small = upload("hello\nworld", "small")
    test.advance(1)
    assert keys(test.records("documents.ready")) == [small]
    test.advance(3)
    assert (show(large)["status"], answers) == ("ready", [200] * 62)


def test_a_small_customer_is_parsed_before_a_backlog(test):
    bus.pause_group("documents.parse")
    for _ in range(6):
        upload("crash", "large")
    small = upload("hello", "small")
    test.settle()
    bus.resume_group("documents.parse")
    test.advance(1)
    assert small in keys(test.calls("documents.parse"))[:3]


def test_the_deadline_counts_from_the_upload_and_is_reported_once(test):
    bus.pause_group("documents.start-timer")
    late, _punctual = upload("crash"), upload("hello")
    test.advance(50)
    bus.resume_group("documents.start-timer")
    test.advance(1)
    bus.seek_group("documents.start-timer", to="earliest")
    test.advance(8)
    assert test.records("documents.late") == []
    test.advance(45)
    assert (len(test.records("documents.due")), keys(test.records("documents.late"))) == (4, [late])


def test_a_late_check_still_tells_late_from_punctual(test):
    bus.pause_group("documents.check-deadline")
    upload("punctual")
    test.advance(1)
    bus.pause_group("documents.parse")
    late = upload("late")
    client.post("/reprocess")
    test.advance("2m")
    for step in ("parse", "check-deadline"):
        bus.resume_group(f"documents.{step}")
        test.advance(1)
    assert (show(late)["status"], keys(test.records("documents.late"))) == ("ready", [late])


def test_reprocessing_replaces_each_result_and_lets_new_uploads_pass(test, monkeypatch):
    monkeypatch.setattr(web, "BATCH", 2)
    old = [upload("page\n" * 10) for _ in range(3)]
    test.advance(3)
    monkeypatch.setattr(translator, "translate", str.title)
    client.post("/reprocess")
    test.settle()
    assert {show(key)["translation"] for key in old} == {"\n".join(["PAGE"] * 10)}
    new = upload("hello")
    test.advance(3)
    assert {show(key)["translation"] for key in old} == {"\n".join(["Page"] * 10)}
    ready = keys(test.records("documents.ready"))
    assert (ready[3], sorted(ready[4:])) == (new, sorted(old))


def test_a_running_call_of_an_earlier_run_stores_nothing(test, monkeypatch):
    def translate_during_a_deploy(text):
        monkeypatch.setattr(translator, "translate", str.title)
        client.post("/reprocess")
        return text.upper()

    monkeypatch.setattr(translator, "translate", translate_during_a_deploy)
    key = upload("hello")
    test.advance(1)
    assert show(key)["translation"] == "Hello"
    assert [json.loads(each.value)["run"] for each in test.records("documents.ready")] == [2]


def test_deleting_a_customer_removes_rows_records_and_timers(test, monkeypatch):
    monkeypatch.setattr(web, "BATCH", 2)
    kept = upload("hello", "bob")
    gone = [upload("ready"), upload("crash"), upload("page\n" * 200)]
    test.advance(1)
    gone.append(upload("still in the outbox"))
    client.delete("/customers/ada")
    test.advance("2m")
    assert {client.get(f"/documents/{key}").status_code for key in gone} == {404}
    assert {record.key for record in bus.replay("documents.*")} == {kept.encode(), None}
    with app.app_context():
        assert db.session.scalars(select(Page.document)).all() == [kept]
