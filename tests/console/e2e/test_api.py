"""Publishing, replaying and consuming by HTTP, against a real broker."""

from __future__ import annotations

import asyncio
import json
from contextlib import aclosing
from datetime import UTC, datetime

import pytest
from cloudevents.core.bindings import http as binding
from cloudevents.core.v1.event import CloudEvent

import holdfast
from holdfast import GroupDefinition
from holdfast.headers import REDRIVE_COUNT
from holdfast.web.api import json_limits as counting
from holdfast.web.api import replay
from tests.support.console import next_event, ok, refusal, serve

pytestmark = pytest.mark.not_with_secure("the console has no certificate; test_sign_in.py uses tokens")


async def stored(bus, topic):
    return [record async for record in bus.replay(topic, linearizable=True)]


# -- publishing ---------------------------------------------------------------------


@pytest.mark.quick
async def test_the_body_is_the_value_byte_for_byte(http, bus, topic):
    query = "key=%FF%00k&header=region=e=u&timestamp=2020-01-02T04:04:05+01:00"
    ack = ok(await http.post(f"/v1/topics/{topic}/records?{query}", content=b"\x00\xff"))
    (record,) = await stored(bus, topic)
    assert ack == {"topic": topic, "partition": record.partition, "offset": 0, "duplicate": False}
    assert (record.key, record.value, record.header("region")) == (b"\xff\x00k", b"\x00\xff", b"e=u")
    assert record.timestamp == datetime(2020, 1, 2, 3, 4, 5, tzinfo=UTC)
    shown = ok(await http.get(f"/v1/topics/{topic}/partitions/{record.partition}/records/0"))
    assert (shown["key_base64"], shown["value_base64"]) == ("/wBr", "AP8=")
    assert shown["headers"] == [{"name": "region", "value": "e=u"}]


async def test_a_repeat_with_an_idempotency_key_stores_nothing(http, bus, topic):
    url, headers = f"/v1/topics/{topic}/records", {"Idempotency-Key": "größe".encode()}
    first = ok(await http.post(url, content="1", headers=headers))
    assert ok(await http.post(url, content="1", headers=headers)) == first | {"duplicate": True}
    assert (await bus.publish(topic, "1", idempotency_key="größe")).duplicate
    batch = {"records": [{"value": "2"}, {"value": "3"}]}
    answers = [ok(await http.post(f"{url}/batch", json=batch, headers=headers)) for _ in range(2)]
    assert [answer["duplicates"] for answer in answers] == [0, 2]
    assert sorted(record.value for record in await stored(bus, topic)) == [b"1", b"2", b"3"]


@pytest.mark.parametrize("more", [{}, {"headers": {"a": "b"}}, {"idempotency_key": "k"}])
async def test_a_batch_keeps_its_order(http, bus, topic, more):
    values = [{"value": 'é"\n'}, {"value": {"n": 1.5}} | more, {"value_base64": "/w=="}, {"value": "plain"}]
    records = [value | {"key": "ada"} for value in values]
    answer = ok(await http.post(f"/v1/topics/{topic}/records/batch", json={"records": records}))
    found = await stored(bus, topic)
    assert [record.value for record in found] == ['é"\n'.encode(), b'{"n":1.5}', b"\xff", b"plain"]
    assert answer["ranges"] == [{"partition": found[0].partition, "offset": 0, "count": 4}]


async def test_each_line_is_a_value(http, bus, topic):
    headers = {"content-type": "Application/X-NDJSON; charset=utf-8"}
    body = b'\xef\xbb\xbf{"n":1}\r\n\n{"n":2}'
    assert (
        ok(await http.post(f"/v1/topics/{topic}/records?key=k", content=body, headers=headers))["count"] == 2
    )
    assert [record.value for record in await stored(bus, topic)] == [b'{"n":1}', b'{"n":2}']


async def test_an_atomic_batch_stores_all_or_nothing(http, bus, topic):
    batch = {"atomic": True, "records": [{"value": "small"}, {"value": "x" * 200_000}]}
    assert refusal(await http.post(f"/v1/topics/{topic}/records/batch", json=batch)) == (
        413,
        "RECORD_TOO_LARGE",
    )
    assert await stored(bus, topic) == []


async def test_a_delayed_record_waits_and_can_be_cancelled(http, bus, topic):
    answer = ok(await http.post(f"/v1/topics/{topic}/records?delay=2h&name=a/b", content="later"))
    (waiting,) = await bus.delayed(topic)
    assert (waiting.name, waiting.value) == ("a/b", b"later")
    assert datetime.fromisoformat(answer["due_at"]) == waiting.due_at
    assert 3600 < (waiting.due_at - datetime.now(UTC)).total_seconds() <= 7200
    assert ok(await http.delete(f"/v1/topics/{topic}/delayed?name=a/b")) == {"cancelled": True}
    assert await stored(bus, topic) == await bus.delayed(topic) == []


async def test_mistakes_are_refused_and_store_nothing(http, bus, topic, monkeypatch):
    monkeypatch.setattr(counting, "MAX_RECORDS", 2)
    url, bad = f"/v1/topics/{topic}/records", (400, "INVALID_ARGUMENT")
    for path, options, expected in [
        (f"{url}?dealy=5", {}, bad),
        (f"{url}?key=a&key=b", {}, bad),
        (f"{url}?name=a", {}, bad),
        (f"{url}?at=2030-01-01T00:00:00", {}, bad),
        (f"{url}?delay=5", {"headers": {"Idempotency-Key": "k"}}, bad),
        (url, {"headers": {"Content-Encoding": "gzip"}}, (415, "UNSUPPORTED_MEDIA_TYPE")),
        (url, {"content": b"x" * 200_000}, (413, "RECORD_TOO_LARGE")),
        (url, {"headers": {"ce-id": "1"}}, bad),
        (f"{url}/batch", {"json": {"records": [{"value": "a"}, {"key": "no value"}]}}, bad),
        (f"{url}/batch", {"json": {"records": [{"value": "a", "kye": "b"}]}}, bad),
        (f"{url}/batch", {"content": b'{"records": [{"value": "\xff"}]}'}, bad),
        (f"{url}/batch", {"content": '{"records": [{"value": ' + "[" * 100_000}, bad),
        (f"{url}/batch", {"json": {"records": [{"value": 1}] * 3}}, (413, "BODY_TOO_LARGE")),
        ("/v1/topics/missing/records", {}, (404, "UNKNOWN_TOPIC")),
        ("/v1/topics/missing/records/batch", {"json": {"records": []}}, (404, "UNKNOWN_TOPIC")),
        ("/v1/nothing", {}, (404, "UNKNOWN_PATH")),
        (f"{url}/", {}, (404, "UNKNOWN_PATH")),
    ]:
        assert refusal(await http.post(path, **options)) == expected, (path, options)
    assert "write it like 90s" in (await http.post(f"{url}?delay=soon")).text
    assert await stored(bus, topic) == []


async def test_a_used_up_quota_is_429_with_retry_after(http, bus, topic):
    await bus.set_quota("anonymous", topic, bytes_per_second=1024)
    ok(await http.post(f"/v1/topics/{topic}/records", content="x" * 90_000))
    response = await http.post(f"/v1/topics/{topic}/records", content="x")
    assert refusal(response) == (429, "OVERLOADED")
    assert int(response.headers["retry-after"]) >= 1


# -- replaying ----------------------------------------------------------------------


async def pages(http, topic, **query):
    found = []
    while not found or found[-1]["more"]:
        start = {"start": found[-1]["next"]} if found else {}
        found.append(ok(await http.get(f"/v1/topics/{topic}/records", params=query | start)))
    return found


def values(found):
    return sorted(int(record["value"]) for page in found for record in page["records"])


async def test_pages_return_each_record_once_and_then_new_records(http, bus, topic):
    await bus.publish_many(topic, [str(n) for n in range(21)], [f"k{n}" for n in range(21)])
    found = await pages(http, topic, limit=7)
    assert (len(found), values(found)) == (3, list(range(21)))
    (latest,) = await pages(http, topic, start="latest")
    await bus.publish(topic, "21")
    assert values(await pages(http, topic, start=found[-1]["next"])) == [21]
    assert values(await pages(http, topic, start=latest["next"])) == [21]


async def test_pages_between_two_times(http, bus, topic):
    times = [datetime(2020, 1, day, tzinfo=UTC) for day in range(1, 21)]
    await bus.publish_many(topic, [str(t.day) for t in times], [str(t) for t in times], timestamps=times)
    found = await pages(http, topic, limit=2, start="2020-01-05T00:00:00Z", end="2020-01-12T00:00:00Z")
    assert values(found) == list(range(5, 12))


async def streamed(http, topic, last_id=None, **query):
    """Return the events of a stream that ends."""
    headers = {"accept": "text/event-stream"} | ({"last-event-id": last_id} if last_id else {})
    async with http.stream("GET", f"/v1/topics/{topic}/records", params=query, headers=headers) as response:
        lines, found = response.aiter_lines(), []
        while response.status_code != 204 and not (found and "event" in found[-1]):
            found.append(await next_event(lines))
    return [each for each in found if "data" in each]


async def test_a_time_window_has_the_records_of_python_on_every_page_and_after_a_reconnect(http, bus, topic):
    def day(number):
        return datetime(2020, 1, number, tzinfo=UTC)

    for batch in ([1, 10, 2], [11], [20, 4, 12], [3]):
        await bus.publish_many(
            topic, list(map(str, batch)), ["k"] * len(batch), timestamps=list(map(day, batch))
        )
    python = [int(record.value) async for record in bus.replay(topic, start=day(9), end=day(15))]
    start = day(9).isoformat()
    for limit in (1, 100):
        found = await pages(http, topic, limit=limit, start=start, end=day(15).isoformat())
        assert values(found) == python == [10, 11, 12]
    first, *rest = await streamed(http, topic, start=start, end="latest")
    assert [each["data"].get("value") for each in rest] == ["11", "20", "12", None]
    assert await streamed(http, topic, first["id"], start=start, end="latest") == rest
    reversed_window = await http.get(f"/v1/topics/{topic}/records?start=-1m&end=-1h&follow=true")
    assert refusal(reversed_window) == (400, "INVALID_ARGUMENT")


@pytest.mark.parametrize("end", ["latest", "now"])
async def test_the_end_stays_where_it_was_until_the_last_page(http, bus, topic, end):
    await bus.publish_many(topic, ["1", "2"])
    first = ok(await http.get(f"/v1/topics/{topic}/records", params={"end": end, "limit": 1}))
    await bus.publish(topic, "3")
    rest = await pages(http, topic, start=first["next"], end=end)
    assert values([first, *rest]) == [1, 2]
    assert values(await pages(http, topic, start=rest[-1]["next"], end=end)) == [3]


async def test_a_stream_of_many_partitions_is_over_after_its_end_unless_the_end_changes(http, bus):
    await bus.create_topic("wide", partitions=100)
    await bus.publish("wide", "1")
    _, end = await streamed(http, "wide", end="latest")
    await bus.publish("wide", "2")
    assert len(end["id"]) < 100
    assert await streamed(http, "wide", end["id"], end="latest") == []
    new, _ = await streamed(http, "wide", end["id"], end=str(await bus.cut()))
    assert new["data"]["value"] == "2"


async def test_head_probes_and_the_credentials_of_a_proxy(http, topic):
    for path in (f"/v1/topics/{topic}/records?follow=true", "/", "/static/logo.svg"):
        response = await http.head(path, headers={"authorization": "Bearer of-a-sign-in-proxy"})
        assert (response.status_code, response.content) == (200, b"")
    assert (await http.get("/healthz", headers={"host": "balancer.example"})).text == "ok\n"
    assert (
        await http.get("/", headers={"authorization": "Bearer hft_of_another_cluster"})
    ).status_code == 401


async def test_a_search_is_bounded_and_counts_failures_of_its_condition(http, bus, topic, monkeypatch):
    monkeypatch.setattr(replay, "MAX_EXAMINED", 4)
    await bus.publish_many(topic, [*({"n": n} for n in range(11)), {}], ["k"] * 12)
    found = await pages(http, topic, where="json.n > 8")
    assert [len(page["records"]) for page in found] == [0, 0, 2]
    assert ([row["offset"] for row in found[-1]["records"]], found[-1]["skipped"]) == ([9, 10], 1)
    assert "json.n is missing" in found[-1]["last_error"]


async def test_a_search_among_large_records_is_bounded_by_their_bytes(http, bus, topic, monkeypatch):
    monkeypatch.setattr(replay, "MAX_EXAMINED_BYTES", 1000)
    await bus.publish_many(topic, ["1" * 600] * 3)
    assert [page["more"] for page in await pages(http, topic, where="key == 'nobody'")] == [True, False]


@pytest.mark.parametrize("limit", [1, 3, 6, 7])
async def test_a_page_ends_its_replay_before_it_formats_records(http, bus, topic, limit, monkeypatch):
    for number in range(7):
        await bus.publish(topic, str(number), key="k")
    events, batches, fields_of = [], replay._Reader.batches, replay.fields_of

    async def noting(reader, **options):
        try:
            async with batches(reader, **options) as found:
                async for batch in found:
                    yield batch
        finally:
            events.append("closed")

    monkeypatch.setattr(replay._Reader, "batches", lambda *reader, **more: aclosing(noting(*reader, **more)))
    monkeypatch.setattr(replay, "fields_of", lambda record: events.append("record") or fields_of(record))
    found = await pages(http, topic, limit=limit)
    assert (values(found), len(found)) == (list(range(7)), -(-7 // limit))
    assert events[0] == ("closed" if limit < 7 else "record")


@pytest.mark.parametrize("limit", [1, 2, 100])
async def test_pages_pass_erased_records_and_keep_each_append_time(http, bus, topic, limit):
    await bus.create_topic(single := f"{topic}-single", partitions=1)
    for number in range(6):
        await bus.publish(single, str(number), key="gone" if number in (1, 2, 5) else "kept")
    await bus.publish_many(single, ["6", "7", "8", "9"], ["gone", "kept", "gone", "kept"])
    await bus.erase(single, ["gone"])
    found = await pages(http, single, limit=limit)
    assert values(found) == [0, 3, 4, 7, 9]
    url = f"/v1/topics/{single}/partitions/0/records"
    alone = [ok(await http.get(f"{url}/{offset}")) for offset in values(found)]
    assert [record for page in found for record in page["records"]] == alone


@pytest.mark.parametrize("query", [{"where": "json > 3"}, {"skip_redriven": True}])
async def test_a_page_goes_on_behind_a_batch_that_it_leaves_out(http, bus, topic, query, monkeypatch):
    monkeypatch.setattr("holdfast.client.model.inputs.marks_copy", lambda _: False)  # Let it publish copies.
    headers = {REDRIVE_COUNT: "1"} if "skip_redriven" in query else None
    await bus.publish_many(topic, ["1", "2", "3"], ["k"] * 3, headers=headers)
    await bus.publish(topic, "4" + " " * 50_000, key="k")  # This record is too large to be joined.
    assert values(await pages(http, topic, limit=2, **query)) == [4]


async def test_a_page_ends_at_its_size(http, bus, topic, monkeypatch):
    monkeypatch.setattr(replay, "MAX_PAGE_BYTES", 1000)
    await bus.publish_many(topic, ["1" * 600] * 3)
    assert [len(page["records"]) for page in await pages(http, topic)] == [2, 1]


async def test_positions_that_do_not_exist_are_refused(http, bus, topic):
    url = f"/v1/topics/{topic}/records"
    assert refusal(await http.get(f"{url}?start=5&follow=true")) == (409, "OFFSET_OUT_OF_RANGE")
    for query in ("start=soon", "start=-1m&end=-1h"):
        assert refusal(await http.get(f"{url}?{query}")) == (400, "INVALID_ARGUMENT"), query
    for start in ("15m", "2020-01-01", "99999999999d"):
        ok(await http.get(f"{url}?start={start}&end=now"))
    assert refusal(await http.get(f"{url}?partition=3")) == (404, "UNKNOWN_PARTITION")
    for offset in (0, 9):
        response = await http.get(f"/v1/topics/{topic}/partitions/0/records/{offset}")
        assert refusal(response) == (404, "UNKNOWN_RECORD")
    cursor = ok(await http.get(url))["next"]
    await bus.delete_topic(topic)
    await bus.create_topic(topic, partitions=3)
    assert refusal(await http.get(url, params={"start": cursor})) == (409, "HISTORY_CHANGED")


async def test_an_event_stream_resumes_without_gap_or_repeat(http, bus, topic):
    await bus.publish(topic, "old")
    url, seen, headers = f"/v1/topics/{topic}/records?start=latest", [], {"accept": "text/event-stream"}
    for connection in range(3):
        async with http.stream("GET", url, headers=headers) as response:
            lines = response.aiter_lines()
            last = await next_event(lines)
            for _ in range(5 if connection else 0):
                last = await next_event(lines)
                seen.append(last["data"]["value"])
        headers["last-event-id"] = last["id"]
        if not connection:
            await bus.publish_many(topic, [f"{n}\n" for n in range(10)], [f"k{n}" for n in range(10)])
    assert sorted(seen) == [f"{n}\n" for n in range(10)]


async def test_an_event_stream_says_why_it_ends(http, bus, topic):
    async with http.stream("GET", f"/v1/topics/{topic}/records?follow=true") as response:
        lines = response.aiter_lines()
        await next_event(lines)
        await bus.publish(topic, "new")
        assert (await next_event(lines))["data"]["value"] == "new"
        await bus.delete_topic(topic)
        last = await next_event(lines)
    assert (last["event"], last["data"]["error"]["reason"]) == ("error", "UNKNOWN_TOPIC")


async def test_streams_are_limited_freed_and_ended_by_a_stop(endpoint, topic):
    url = f"/v1/topics/{topic}/records?follow=true"
    async with serve(endpoint, max_streams=1) as http:
        async with http.stream("GET", url):
            for response in (await http.get(url), await http.post("/v1/groups/g/receive", json={"wait": 1})):
                assert (*refusal(response), response.headers["retry-after"]) == (429, "OVERLOADED", "1")
        while "holdfast_console_streams 0" not in (metrics := (await http.get("/metrics")).text):
            pass
        assert 'holdfast_console_refusals_total{cause="streams"}' in metrics
        async with http.stream("GET", url) as response:
            http.server.should_exit = True
            assert (await response.aread()).startswith(b": alive")


# -- consuming ----------------------------------------------------------------------


async def receive(http, group, **body):
    return ok(await http.post(f"/v1/groups/{group}/receive", json={"wait": 30} | body))["records"]


async def settle(http, group, **body):
    return ok(await http.post(f"/v1/groups/{group}/settle", json=body))["refused"]


async def test_records_are_acknowledged_retried_and_rejected(http, bus, topic):
    await bus.create_topic(f"{topic}.dead")
    await bus.publish_many(topic, ["done", "again", "bad"], ["k"] * 3)
    await bus.create_group(
        topic, GroupDefinition(topics=[topic], ordering="none", dead_letter=f"{topic}.dead")
    )
    found = await receive(http, topic, max_records=10.0, request_id="r")
    assert await receive(http, topic, max_records=10, request_id="r") == found
    done, again, bad = (record["token"] for record in found)
    assert await settle(http, topic, extensions=[{"token": done, "seconds": 60}]) == []
    nacks = [{"token": again, "delay": 0}, {"token": bad, "kind": "reject", "error": "no such customer"}]
    assert await settle(http, topic, acks=[done], nacks=nacks) == []
    (second,) = await receive(http, topic, max_records=10)
    assert (second["value"], second["attempt"], second["ack_timeout"]) == ("again", 2, 30)
    assert await settle(http, topic, acks=[second["token"]]) == []
    assert sum(lag.records for lag in await bus.lag(topic)) == 0
    assert [record.value for record in await stored(bus, f"{topic}.dead")] == [b"bad"]


async def test_a_token_settles_only_at_its_own_group(http, bus, topic):
    await bus.publish(topic, "1")
    (record,) = await receive(http, topic, definition={"topics": [topic]})
    await bus.create_group(f"{topic}-other", GroupDefinition(topics=[topic]))
    tokens = [record["token"], f"{topic}-other~made-up"]
    refused = await settle(http, f"{topic}-other", acks=tokens)
    assert {each["token"]: each["error"]["reason"] for each in refused} == dict.fromkeys(
        tokens, "INVALID_ARGUMENT"
    )
    answer = ok(await http.post(f"/v1/groups/{topic}-other/receive", json={"acks": tokens}))
    assert answer["refused"] == refused
    assert sum(lag.records for lag in await bus.lag(topic)) == 1
    for call in ("receive", "settle"):
        assert refusal(await http.post(f"/v1/groups/missing/{call}", json={})) == (404, "UNKNOWN_GROUP")


async def test_a_group_starts_at_an_append_time(http, bus, topic):
    await bus.publish(topic, "late", timestamp=1)
    definition = {"topics": [topic], "start": "2020-01-01T00:00:00Z", "time_basis": "append"}
    answer = ok(await http.post(f"/v1/groups/{topic}/receive", json={"wait": 30, "definition": definition}))
    assert [record["value"] for record in answer["records"]] == ["late"]


async def test_a_subscription_starts_at_an_append_time(bus, topic):
    await bus.publish(topic, "late", timestamp=1)
    async with bus.subscribe(topic, topic, initial="-1h", time_basis="append") as records:
        assert (await asyncio.wait_for(anext(aiter(records)), 30)).value == b"late"


async def test_a_caller_that_leaves_stops_its_receive(http, bus, topic):
    waiting = asyncio.create_task(receive(http, topic, wait=60, definition={"topics": [topic]}))
    while "holdfast_console_streams 1" not in (await http.get("/metrics")).text:
        pass
    waiting.cancel()
    async with asyncio.timeout(30):
        while "holdfast_console_streams 0" not in (await http.get("/metrics")).text:
            pass


# -- CloudEvents --------------------------------------------------------------------


@pytest.mark.parametrize("encode", [binding.to_binary_event, binding.to_structured_event])
async def test_cloudevents_of_the_sdk_come_back_in_both_modes(http, bus, topic, encode):
    time = datetime(2024, 5, 6, 7, 8, 9, 123456, tzinfo=UTC)
    common = {
        "type": "order.paid",
        "source": "/shop",
        "subject": 'Zoë "100 %"',
        "time": time,
        "partitionkey": "k",
    }
    for content_type, data in [
        ("application/json", {"cents": 1230}),
        ("text/plain", "größe"),
        ("application/octet-stream", b"\x00\xff"),
    ]:
        sent = CloudEvent(common | {"datacontenttype": content_type}, data)
        message = encode(sent)
        ack = ok(
            await http.post(f"/v1/topics/{topic}/records", content=message.body, headers=message.headers)
        )
        url = f"/v1/topics/{topic}/partitions/{ack['partition']}/records/{ack['offset']}"
        for mode in ("binary", "cloudevents"):
            response = await http.get(url, params={"format": mode})
            got = binding.from_http_event(binding.HTTPMessage(dict(response.headers), response.content))
            assert (got.get_attributes(), got.get_data()) == (sent.get_attributes(), data)
    first = (await stored(bus, topic))[0]
    assert (first.key, json.loads(first.value), first.timestamp) == (b"k", {"cents": 1230}, time)
    assert first.header("ce_type") == b"order.paid"


async def test_any_record_can_be_read_and_received_as_a_cloudevent(http, bus, topic):
    await bus.publish(topic, "no JSON", "k", headers={"content-type": "application/json"})
    batch = [
        {"specversion": "1.0", "id": "1", "source": "s", "type": "t", "partitionkey": "k", "data": {"n": 1}}
    ]
    headers = {"content-type": "application/cloudevents-batch+json"}
    ok(await http.post(f"/v1/topics/{topic}/records", content=json.dumps(batch), headers=headers))
    (page,) = await pages(http, topic, format="cloudevents")
    received = await receive(http, topic, max_records=2, format="cloudevents", definition={"topics": [topic]})
    assert [record["event"] for record in received] == page["records"]
    events = [binding.from_structured_event(binding.HTTPMessage({}, json.dumps(e))) for e in page["records"]]
    assert [(e.get_type(), e.get_data()) for e in events] == [
        ("holdfast.record", b"no JSON"),
        ("t", {"n": 1}),
    ]


async def test_a_browser_cannot_run_a_value(http, bus, topic):
    headers = {"content-type": "text/javascript", "ce_subject": "a\r\nset-cookie: b"}
    ack = await bus.publish(topic, "alert(1)", headers=headers)
    url = f"/v1/topics/{topic}/partitions/{ack.partition}/records/0?format=binary"
    response = await http.get(url, headers={"sec-fetch-dest": "script"})
    assert response.headers["content-type"] == "application/octet-stream"
    assert response.headers["content-disposition"] == "attachment"
    assert response.headers["ce-subject"] == "a%0D%0Aset-cookie:%20b"


# -- requests -----------------------------------------------------------------------


async def test_a_request_is_answered_with_its_reply_or_its_rejection(http, bus, topic):
    @bus.subscriber(topic, group=topic, reply=True)
    async def answer(record: holdfast.Record) -> bytes:
        if not record.value:
            raise holdfast.RejectRecord("it is empty")
        return b"%d %s %s %s" % (record.offset, record.key, record.header("h"), record.value)

    running = asyncio.create_task(bus.run(signals=False))
    url, once = f"/v1/topics/{topic}/requests?key=%FF&header=h=1", {"Idempotency-Key": "k"}
    for _ in range(2):
        assert (await http.post(url, content=b"<p>", headers=once)).content == b"0 \xff 1 <p>"
    rejected = await http.post(url)
    assert (refusal(rejected), rejected.json()["error"]["message"]) == (
        (409, "REQUEST_REJECTED"),
        "it is empty",
    )
    for mistake in ("timeout=0", "timeout=2m", "timeout=soon", "delay=5"):
        assert refusal(await http.post(f"{url}&{mistake}")) == (400, "INVALID_ARGUMENT")
    bus.stop()
    await running
    for headers, is_safe in ({}, False), ({"Idempotency-Key": "late"}, True):
        late = await http.post(f"{url}&timeout=200ms", content="late", headers=headers)
        assert refusal(late) == (504, "DEADLINE_EXCEEDED")
        assert (late.json()["error"]["retriable"], "Retry-After" in late.headers) == (is_safe, is_safe)
