"""Webhooks reach a real HTTP server on loopback, and the official library verifies them."""

import asyncio
import logging
import random
import ssl
from base64 import b64encode
from datetime import UTC, datetime, timedelta
from email.utils import format_datetime
from types import SimpleNamespace

import pytest
from standardwebhooks import Webhook

from holdfast import Retry, connect
from holdfast.chaos.security import Security
from holdfast.errors import InvalidArgumentError
from holdfast.headers import EVENT_EMPTY
from holdfast.testing import TestBus

SECRETS = ["whsec_" + b64encode(letter * 32).decode() for letter in (b"a", b"b")]


def webhook(url, secrets=SECRETS, **options):
    from holdfast.integrations import webhooks

    return webhooks.webhook("orders", url, group="crm", secrets=secrets, **options)


@pytest.fixture
async def receiver(request, tmp_path):
    """Yield a server that gives its ``answers`` in turn, and then 204. All requests must have been signed."""
    from aiohttp import test_utils, web

    state = SimpleNamespace(requests=[], answers=[], headers={})

    async def receive(request):
        body = await request.read()
        status = state.answers.pop(0) if state.answers else 204
        state.requests.append(
            SimpleNamespace(
                body=body,
                headers=request.headers,
                path=request.path,
                target=request.raw_path,
                peer=request.transport.get_extra_info("peername"),
                status=status,
            )
        )
        if status in ("late body", "no body"):
            response = web.StreamResponse()
            await response.prepare(request)
            for _ in range(20):
                await asyncio.sleep(0)
            if status == "no body":
                await asyncio.Event().wait()
            await response.write(b"ok")
            return response
        if status == "garbage":
            request.transport.write(b"hidden garbage\r\n\r\n")
        if status in ("garbage", "silence"):
            await asyncio.Event().wait()
        return web.Response(status=status, text="hidden", headers={"Location": "/other"} | state.headers)

    context = None
    if getattr(request, "param", "http") == "https":
        files = Security(tmp_path / "certificates").broker_files("receiver")
        context, state.authority = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), files["ca"]
        context.load_cert_chain(files["cert"], files["key"])
    server = test_utils.RawTestServer(receive)
    await server.start_server(access_log=None, ssl=context)
    state.url, state.close = str(server.make_url("/hidden?token=hidden")), server.close
    yield state
    await server.close()
    for each in state.requests:
        assert each.path == "/hidden"
        for secret in SECRETS:
            Webhook(secret).verify(each.body, dict(each.headers), json_parse=False)


@pytest.fixture
def client():
    return connect("127.0.0.1:7450")


@pytest.fixture
async def bus(client):
    async with TestBus(client, patience=60) as test:
        yield test


@pytest.mark.quick
async def test_records_arrive_in_key_order_through_failures(bus, receiver):
    receiver.answers = random.Random(1).choices([200, 202, 204, 302, 307, 404, 429, 500], k=30)
    bus.include(webhook(receiver.url))
    for number in range(30):
        await bus.publish("orders", str(number), key=str(number % 5))
    await bus.advance(86_400)
    accepted = [int(each.body) for each in receiver.requests if each.status < 300]
    assert sorted(accepted, key=lambda n: n % 5) == sorted(range(30), key=lambda n: n % 5)
    assert len({each.headers["webhook-id"] for each in receiver.requests}) == 30


@pytest.mark.parametrize(("status", "requests"), [(400, 13), (413, 13), (422, 13), (503, 10)])
async def test_refused_records_do_not_open_the_breaker(bus, receiver, status, requests):
    receiver.answers = [status] * 12
    bus.include(webhook(receiver.url, concurrency=1))
    for number in range(13):
        await bus.publish("orders", "x", key=str(number))
    await bus.settle()
    assert len(receiver.requests) == requests


async def test_a_late_body_keeps_the_connection_and_any_200_counts(bus, receiver):
    receiver.answers, receiver.headers = ["late body", "no body", 200], {"policy": "x" * 9000}
    bus.include(webhook(receiver.url))
    for value in "abc":
        await bus.publish("orders", value, key="k")
    await bus.advance(60)
    assert bus.attempts("crm") == [1, 1, 1]
    assert receiver.requests[0].peer == receiver.requests[1].peer


async def test_the_url_keeps_its_escapes_and_a_token_is_sent(bus, receiver):
    bus.include(webhook(receiver.url + "&sig=x%2Fy%3d&n=é 5%#part", bearer_token="Bearer a.b=\r\n"))
    await bus.publish("orders", "x")
    await bus.settle()
    assert receiver.requests[0].target == "/hidden?token=hidden&sig=x%2Fy%3d&n=%C3%A9%205%25"
    assert receiver.requests[0].headers["authorization"] == "Bearer a.b="
    for url, token in (
        (receiver.url, "a\nb: c"),
        (receiver.url, ""),
        (receiver.url.replace("//", "//u:p@"), "a"),
    ):
        with pytest.raises(InvalidArgumentError, match="bearer_token"):
            webhook(url, bearer_token=token)


async def test_the_body_is_the_value_and_a_key_stays_text(bus, receiver):
    bus.include(webhook(receiver.url))
    sent = [(b"{}", None), (b"\xff", None), (b"", None), (b"1", "text/csv"), (b"x", "a\r\nb: c")]
    for value, kind in sent:
        await bus.publish(
            "orders", value, key="é\r\n", headers={"content-type": kind} if kind else {"b": "c"}
        )
    await bus.settle()
    assert [each.body for each in receiver.requests] == [value for value, _ in sent]
    kinds = [each.headers["content-type"].partition("/")[2] for each in receiver.requests]
    assert kinds == ["json", "octet-stream", "octet-stream", "csv", "octet-stream"]
    assert {each.headers["ce-partitionkey"] for each in receiver.requests} == {"%C3%A9%0D%0A"}
    assert not any("b" in each.headers for each in receiver.requests)


@pytest.mark.parametrize(
    ("header", "seconds"),
    [("600", 600), ("date", 3600), ("9" * 400, 7 * 86_400), ("0", 5), ("soon", 5), ("nan", 5)],
    ids=lambda each: str(each)[:6],
)
async def test_retry_after_only_lengthens_the_delay(bus, receiver, header, seconds):
    if header == "date":
        header = format_datetime(datetime.now(UTC) + timedelta(seconds=seconds), usegmt=True)
    receiver.answers, receiver.headers = [429], {"retry-after": header}
    bus.include(webhook(receiver.url))
    await bus.publish("orders", "x")
    await bus.advance(seconds * 0.8)
    assert len(receiver.requests) == 1
    await bus.advance(seconds * 0.4)
    assert len(receiver.requests) == 2


async def test_a_record_dies_after_three_days_and_keeps_its_id_in_a_redrive(bus, client, receiver, caplog):
    receiver.answers = [500] * 82
    bus.include(webhook(receiver.url))
    await bus.publish("orders", "x")
    await bus.advance(timedelta(days=2.8))
    assert bus.dead_letters("crm.dead") == []
    await bus.advance(timedelta(days=0.4))
    assert "attempt 82: the endpoint answered 500; it becomes a dead letter" in caplog.text
    await client.redrive_dead_letters("crm.dead", force=True)
    await bus.settle()
    assert receiver.requests[-1].status == 204
    assert len({(each.headers["webhook-id"], each.headers["ce-id"]) for each in receiver.requests}) == 1


@pytest.mark.parametrize(
    ("answer", "text"),
    [
        (500, "answered 500"),
        (307, "not followed"),
        ("garbage", "ResponseError"),
        ("closed", "ConnectorError"),
    ],
)
async def test_errors_quote_no_url_secret_or_response(bus, receiver, caplog, answer, text):
    caplog.set_level(logging.DEBUG, "holdfast")
    receiver.answers = [answer]
    if answer == "closed":
        await receiver.close()
    bus.include(webhook(receiver.url.replace("//", "//user:hidden@"), retry=Retry(attempts=1)))
    await bus.publish("orders", "x")
    await bus.settle()
    for told in (repr(bus.records("crm.dead")), caplog.text):
        assert text in told
        assert not any(word in told for word in ("hidden", receiver.url.split("/")[2], SECRETS[0][6:20]))


@pytest.mark.parametrize("receiver", ["https"], indirect=True)
async def test_an_endpoint_with_an_unknown_authority_gets_nothing(bus, receiver, caplog):
    bus.include(webhook(receiver.url))
    await bus.publish("orders", "x")
    await bus.settle()
    assert receiver.requests == []
    assert "certificate is invalid: unable to get local issuer certificate" in caplog.text


async def test_an_event_without_data_has_no_body(bus, receiver):
    bus.include(webhook(receiver.url))
    for headers in ({EVENT_EMPTY: ""}, {}):
        await bus.publish("orders", b"null", key="k", headers={"ce_type": "ping"} | headers)
    await bus.settle()
    sent = [(each.body, each.headers["content-type"]) for each in receiver.requests]
    assert sent == [(b"", "application/octet-stream"), (b"null", "application/json")]


async def test_gone_stops_the_sending_and_keeps_the_records(bus, receiver, caplog):
    receiver.answers = [410]
    member = bus.include(webhook(receiver.url, retry=Retry(attempts=1)))
    for key in "ab":
        await bus.publish("orders", key, key=key)
        await bus.advance(300)
    assert len(receiver.requests) == caplog.text.count("410 Gone") == 1
    bus.stop(member)
    bus.include(webhook(receiver.url, retry=Retry(attempts=1)))
    await bus.advance(61)
    assert sorted(each.body for each in receiver.requests[1:]) == [b"a", b"b"]


@pytest.mark.parametrize(
    "wrong",
    [
        *(
            {"url": url}
            for url in ("hidden/x", "ftp://127.0.0.1/hidden", "http://127.0.0.1:hidden", "http://")
        ),
        *({"secrets": each} for each in ([], "", "whsec_hidden", [SECRETS[0], "a hidden pass phrase " * 4])),
        {"batch": 10},
    ],
)
def test_mistakes_are_named_but_not_quoted(wrong):
    with pytest.raises(InvalidArgumentError, match=next(iter(wrong))) as raised:
        webhook(**{"url": "http://127.0.0.1/"} | wrong)
    assert "hidden" not in f"{raised.value} {raised.value.__context__}"


@pytest.mark.parametrize("receiver", ["https"], indirect=True)
async def test_the_command_pushes_until_the_endpoint_is_gone(
    holdfast, endpoint, receiver, tmp_path, monkeypatch
):
    monkeypatch.setenv("SSL_CERT_FILE", receiver.authority)
    (tmp_path / "secrets").write_text("\r\n\r\n".join(SECRETS), encoding="utf-16")
    receiver.answers = ["silence", 200, 410]
    async with connect(endpoint) as bus:
        await bus.create_topic("orders")
        await bus.publish_many("orders", ["0", "1", "2", "3", "4"], ["other", "k", "k", "k", "k"])
        options = ["--secret-file", "secrets", "--where", "key == 'k'", "--attempts", "1", "--timeout", "2s"]
        (tmp_path / "bearer").write_text("hidden\n")
        options += ["--bearer-file", "bearer"]
        done = await asyncio.to_thread(
            holdfast, "push", "orders", receiver.url, "-g", "crm", *options, status=1
        )
        assert [record.value async for record in bus.replay("crm.dead")] == [b"1"]
    assert [each.body for each in receiver.requests] == [b"1", b"2", b"3"]
    assert receiver.requests[0].headers["authorization"] == "Bearer hidden"
    assert "410 Gone; group crm keeps the unsent records" in done.stderr
    assert not any(word in done.stderr for word in ("hidden", "Unclosed"))


async def test_a_paused_webhook_sends_neither_retries_nor_new_records(bus, receiver):
    receiver.answers = [503]
    bus.include(webhook(receiver.url))
    await bus.publish("orders", "a", key="a")
    await bus.settle()
    await bus.pause_group("crm")
    await bus.publish("orders", "b", key="b")
    await bus.advance(600)
    assert len(receiver.requests) == 1
    await bus.resume_group("crm")
    await bus.settle()
    assert sorted(each.body for each in receiver.requests) == [b"a", b"a", b"b"]
