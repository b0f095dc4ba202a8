"""Files, webhooks, CloudEvents and options over HTTP, with the brokers' real services in this process."""

from __future__ import annotations

import gzip
import io
import json

import httpx
import pyarrow.parquet
import pytest

import holdfast
from holdfast.cli.input.events import Fields
from holdfast.cli.input.format_names import InputFormat
from holdfast.cli.input.formats import from_stream
from holdfast.testing import TestBus
from holdfast.web.api import json_limits as counting
from holdfast.web.api import storing
from holdfast.web.app import create_app
from holdfast.web.settings import Settings
from tests.support.console import answer, hidden_fields, ok, refusal

URL = "/v1/topics/t/records"
EVENT = {"specversion": "1.0", "id": "1", "source": "/shop", "type": "paid", "partitionkey": "k"}
BINARY = {f"ce-{name}": text for name, text in EVENT.items()}
NDJSON = {"content-type": "application/x-ndjson"}
LINES = ['{"name": "Zoë"}', '[NaN, -Infinity, 1e999, "\\ud83d"]', "3"]


@pytest.fixture
async def bus():
    client = holdfast.connect("broker.invalid:7450")
    async with TestBus(client), client:
        await client.create_topic("t", partitions=1, idempotency_ttl_ms=3_600_000)
        yield client


@pytest.fixture
async def http(bus):
    transport = httpx.ASGITransport(create_app(Settings(endpoints=[]), lambda token: bus))
    async with httpx.AsyncClient(transport=transport, base_url="http://localhost") as client:
        yield client


async def stored(bus, topic="t"):
    return [record async for record in bus.replay(topic)]


async def post_events(http, events, url=URL, **headers):
    headers["content-type"] = "application/cloudevents-batch+json"
    return ok(await http.post(url, content=json.dumps(events), headers=headers))


async def test_a_file_of_lines_gives_the_records_of_the_command_line(http, bus):
    expected = [line.encode() for line in LINES]
    for content_type, body in [
        ("application/x-ndjson", "\r\n".join(LINES).encode("utf-16")),
        ("application/jsonl", "\n".join(LINES).encode()),
        ("application/ndjson", "\n".join(LINES).encode("utf-16-be")),
        ("application/x-jsonlines", gzip.compress(" \n\n".join(LINES).encode("utf-8-sig"))),
    ]:
        ok(await http.post(URL, content=body, headers={"content-type": content_type}))
        assert [
            each.value for each in from_stream(io.BytesIO(body), InputFormat.NDJSON, Fields(), "f")
        ] == expected
    headers = {"content-type": 'application/jsonl; Charset="Windows-1252"'}
    ok(await http.post(URL, content="\n".join(LINES).encode("cp1252"), headers=headers))
    assert [record.value for record in await stored(bus)] == expected * 5


async def test_a_line_that_is_not_json_is_stored_and_named(http, bus):
    lines = [b"1", b"", b'"caf\xe9"', b'"x\ty"', b"2", b"  at main()", b"[" * 100_000]
    answer = ok(await http.post(URL, content=b"\r\n".join(lines), headers=NDJSON))
    assert (answer["count"], answer["not_json"]) == (6, [3, 4, 6, 7])
    assert "not_json" not in ok(await http.post(URL, content=b'[{"a": 1}]', headers=NDJSON))
    assert [record.value for record in await stored(bus)] == [*filter(None, lines), b'[{"a": 1}]']


async def test_a_line_may_begin_like_a_parquet_file(http):
    answer = ok(await http.post(URL, content=b"PAR1-web restarted\n1", headers=NDJSON))
    assert (answer["count"], answer["not_json"]) == (2, [1])
    for rows in ([], [{"id": 1}]):
        pyarrow.parquet.write_table(pyarrow.Table.from_pylist(rows), file := io.BytesIO())
        assert "a Parquet file" in (await http.post(URL, content=file.getvalue(), headers=NDJSON)).text


async def test_an_empty_answer_names_the_first_lines_that_are_not_json(http):
    response = await http.post(f"{URL}?answer=empty", content=b"1\n" + b"Killed\n" * 2000, headers=NDJSON)
    assert response.status_code == 202
    assert response.headers["Holdfast-Not-JSON"] == ",".join(map(str, range(2, 102)))


async def test_a_schema_refuses_a_line_that_is_not_json(http, bus):
    await bus.set_schema("t", {"type": "object"})
    assert (await http.post(URL, content=b"{}\nKilled", headers=NDJSON)).status_code == 400
    assert [record.value for record in await stored(bus)] == [b"{}"]


async def test_a_line_that_cannot_be_decoded_is_named_and_nothing_is_stored(http, bus):
    for body, message in [
        ("1\n2\n".encode("utf-16")[:-1], "line 2: "),
        ('1\n2\n"\ud83d"\n4'.encode("utf-16", "surrogatepass"), "line 3: character 2 is not valid utf-16"),
    ]:
        response = await http.post(URL, content=body, headers={"content-type": "application/jsonl"})
        assert (response.status_code, message in response.text) == (400, True), response.text
    assert await stored(bus) == []


async def test_a_reused_key_stores_no_part_of_an_atomic_batch(http, bus):
    async def post(values, query="", **more):
        batch = {"records": [{"value": value} for value in values], **more}
        return await http.post(f"{URL}/batch{query}", json=batch, headers={"idempotency-key": "one"})

    first = ok(await post("ab", atomic=True))
    assert refusal(await post("cde", atomic=True)) == (422, "DUPLICATE_KEYS")
    assert refusal(await post("cde", "?atomic=true")) == (422, "DUPLICATE_KEYS")
    assert ok(await post("ab", atomic=True)) == first | {"duplicates": 2}
    assert ok(await post("abc"))["duplicates"] == 2
    for values in ("x", "xy"):
        own_keys = [{"value": value, "idempotency_key": value} for value in values]
        ok(await http.post(f"{URL}/batch", json={"records": own_keys, "atomic": True}))
    assert b"".join(record.value for record in await stored(bus)) == b"abcxy"


async def test_a_large_batch_is_sent_in_parts_and_stops_at_a_refusal(http, bus, monkeypatch):
    monkeypatch.setattr(storing, "MAX_IN_FLIGHT", 4)
    records = [{"value": value, "headers": {"a": "b"}} for value in "abcde"]
    assert ok(await http.post(f"{URL}/batch", json={"records": records}))["ranges"][0]["count"] == 5
    too_many_headers = {"value": "x", "headers": {str(number): "" for number in range(100)}}
    assert (await http.post(f"{URL}/batch", json={"records": [too_many_headers, *records]})).is_client_error
    assert b"".join(record.value for record in await stored(bus)) == b"abcde"


async def test_a_webhook_keeps_the_headers_that_it_names(http, bus):
    headers = {"X-GitHub-Event": "star", "X-Other": "no", "Cookie": "a=b"}
    ok(await http.post(f"{URL}?keep_header=X-GitHub-Event,X-Absent", json={}, headers=headers))
    ok(await http.post(f"{URL}?header=content-type=text/plain", json={}))
    assert refusal(await http.post(f"{URL}?keep_header=Cookie", headers=headers)) == (400, "INVALID_ARGUMENT")
    assert [sorted(record.headers) for record in await stored(bus)] == [
        [("content-type", b"application/json"), ("x-github-event", b"star")],
        [("content-type", b"text/plain")],
    ]


async def test_an_event_that_is_sent_again_is_stored_once_and_may_get_an_empty_answer(http, bus):
    for query, prefer in (("?answer=empty", ""), ("", "wait=5, Return=minimal"), ("", "reply")):
        response = await http.post(URL + query, json=1, headers=BINARY | {"prefer": prefer})
        assert (response.status_code, response.content) == (202, b"")
    others = [EVENT | {"source": "/sho", "id": "p1"}, EVENT | {"id": "long" * 100}]
    assert (await post_events(http, [EVENT, *others, *others]))["duplicates"] == 3
    assert len(await stored(bus)) == 3
    assert (await post_events(http, [EVENT | {"time": "2020-01-01T00:00:00Z"}], f"{URL}?delay=1h"))["delayed"]


@pytest.mark.parametrize("compact_after_ms", [0, 3_600_000])
async def test_an_event_comes_back_as_it_went_in(http, bus, compact_after_ms):
    await bus.create_topic("events", partitions=1, compact_after_ms=compact_after_ms, idempotency_ttl="none")
    contents = [{}, *({"data": each} for each in (None, "", "123", 0, {"a": [1]}))]
    contents += [{"data_base64": each} for each in ("", "MTIz", "/w==", "bnVsbA==")]
    types = [{}, *({"datacontenttype": each} for each in ("application/json", "text/plain", "image/png"))]
    events = [EVENT | content | kind for content in contents for kind in types]
    events.append(EVENT | {"attempt": 5, "test": False, "text": "5", "time": "2020-01-01T01:00:00+01:00"})
    await post_events(http, events, "/v1/topics/events/records")
    assert ok(await http.get("/v1/topics/events/records?format=cloudevents"))["records"] == events
    assert (await http.get("/v1/topics/events/partitions/0/records/0?format=binary")).content == b""
    assert all(record.value for record in await stored(bus, "events")) == bool(compact_after_ms)


async def test_a_tombstone_that_is_copied_as_an_event_stays_one(http, bus):
    await bus.create_topic("table", partitions=1, compact_after_ms=3_600_000)
    url = "/v1/topics/table/records"
    ok(await http.post(f"{url}?key=k&header=holdfast-event-form=wrong"))
    await post_events(http, ok(await http.get(f"{url}?format=cloudevents"))["records"], url)
    assert [(record.key, record.value) for record in await stored(bus, "table")] == [(b"k", b"")] * 2


async def test_an_event_loses_the_quotes_of_its_headers_and_keeps_its_trace(http):
    own, of_request = (f"00-{digit * 32}-{digit * 16}-01" for digit in "ab")
    trace = {"traceparent": of_request, "tracestate": "a=b"}
    ok(await http.post(URL, headers=BINARY | trace | {"ce-subject": r'"a \"b\" %C3%AB"'}))
    traced = EVENT | {"id": "2", "traceparent": own}
    await post_events(http, [traced], **trace)
    found = ok(await http.get(f"{URL}?format=cloudevents"))["records"]
    assert found == [EVENT | trace | {"subject": 'a "b" ë'}, traced]


async def test_every_call_takes_options_from_the_query_and_names_the_others(http, bus):
    records = [
        {"value": 1, "headers": [{"name": "a", "value": "1"}]},
        {"value": 2},
        {"value": 3, "delay": 900},
    ]
    assert (
        len(ok(await http.post(f"{URL}/batch?key=k&header=b=2", json={"records": records}))["delayed"]) == 1
    )
    first, _ = await stored(bus)
    assert (first.key, dict(first.headers)) == (b"k", {"a": b"1", "b": b"2"})
    body = {"definition": {"topics": ["t"]}, "wait": 5}
    got = ok(await http.post("/v1/groups/g/receive?max_records=5&format=cloudevents&wait=1", json=body))
    assert ([each["event"]["data"] for each in got["records"]], got["ignored"]) == ([1, 2], ["wait"])
    ok(await http.post("/v1/groups/g/settle", params={"acks": [each["token"] for each in got["records"]]}))
    assert sum(lag.records for lag in await bus.lag("g")) == 0
    stream = await http.head(f"{URL}?follow=true&limit=1")
    assert stream.headers["holdfast-ignored"] == "limit"
    for path, operations in ok(await http.get("/openapi.json"))["paths"].items():
        url = path.format(topic="t", group="g", partition=0, offset=0)
        for method in operations:
            response = await http.request(method, f"{url}?name=n&colour=1&fla%0Avour=2", json={})
            assert all(name in response.text for name in ("colour", r"fla\nvour")), (method, path)
            assert response.status_code == 400 or "colour,fla%0Avour" in response.headers["holdfast-ignored"]


async def test_an_event_without_data_deletes_no_key_through_a_route(http, bus):
    await bus.create_topic("table", partitions=1, compact_after_ms=3_600_000)
    await bus.set_route("copy", topics=["t"], to="table")
    await post_events(http, [EVENT | {"attempt": 5}])
    await bus.publish("t", b"", "deleted")
    assert [each.value async for each in bus.replay("table", follow=True, end=2)] == [b"null", b""]
    assert [each.value for each in await stored(bus)] == [b"", b""]
    form = hidden_fields((await http.get("/topics/table/publish")).text) | {"partition": 0, "offset": 0}
    await http.post("/topics/table/publish-again", data=form)
    copy, _, again = ok(await http.get("/v1/topics/table/records?format=cloudevents"))["records"]
    assert copy == again == EVENT | {"attempt": 5}


async def test_receive_names_a_query_value_that_is_not_valid_and_uses_the_others(http, bus):
    await bus.publish_many("t", [b"1", b"2"])
    body = {"definition": {"topics": ["t"]}, "wait": 5}
    got = ok(await http.post("/v1/groups/g/receive?max_records=2&format=xml&wait=5s", json=body))
    assert (len(got["records"]), got["ignored"]) == (2, ["format", "wait"])


async def test_receive_says_that_the_group_is_paused(http, bus):
    body = {"definition": {"topics": ["t"]}}
    assert ok(await http.post("/v1/groups/g/receive", json=body)) == {"records": []}
    await bus.pause_group("g")
    assert ok(await http.post("/v1/groups/g/receive", json=body)) == {"records": [], "paused": True}


async def test_a_form_takes_a_record_that_the_browser_makes_three_times_as_large(http, bus):
    value = "ë€ +%a€€" * 30_000
    await answer(http, "/topics/t/publish", {"step": "publish", "value": value})
    assert [each.value.decode() == value for each in await stored(bus)] == [True]


async def test_the_content_type_gives_way_to_a_body_of_the_largest_size(http, bus):
    await bus.create_topic("small", max_record_bytes=2000)
    url, headers = "/v1/topics/small/records", {"content-type": "image/png"}
    answers = [await http.post(url, content=b"x" * size, headers=headers) for size in (2000, 2001)]
    assert [each.status_code for each in answers] == [200, 413]
    assert answers[0].headers["holdfast-ignored"] == "Content-Type"
    assert [len(each.value) for each in await stored(bus, "small")] == [2000]


async def test_ordinary_events_and_copied_headers_pass_the_limit_for_dense_bodies(http, monkeypatch):
    monkeypatch.setattr(counting, "MAX_HEADERS", 2)
    events = [EVENT | {"id": each} for each in "abc"]
    assert (await post_events(http, events, f"{URL}?header=a=1"))["count"] == 3
