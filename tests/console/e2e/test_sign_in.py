"""Each visitor of a secure cluster's console acts with the rights of their own token."""

from __future__ import annotations

import pytest

from holdfast.errors import UnauthenticatedError
from holdfast.rpc.node.caller import Port
from holdfast.web import clients
from tests.support.console import next_event, ok, refusal, serve
from tests.support.secure_clients import secured

pytestmark = pytest.mark.not_with_secure("has certificates of its own")

URL = "/v1/topics/orders/records"


def bearer(token):
    return {"authorization": f"Bearer {token}"}


@pytest.fixture
async def cluster(tmp_path):
    async with secured(tmp_path) as found:
        await found.topics("orders")
        await found.allow("shop", "publish orders")
        await found.allow("ada", "consume orders")
        yield found


def console(cluster, **settings):
    return serve(
        cluster.broker.address_of(Port.TLS), tls=True, ca=cluster.folder / "tls" / "ca.crt", **settings
    )


async def test_a_token_has_its_own_rights_and_the_operators_are_not_lent(cluster, monkeypatch):
    admin, shop, ada = [await cluster.admin.create_token(name) for name in ("admin", "shop", "ada")]
    monkeypatch.setenv("HOLDFAST_TOKEN", admin)
    async with console(cluster, max_clients=1) as http:
        ok(await http.post(URL, content="1", headers=bearer(admin)))
        ok(await http.post(URL, content="2", headers=bearer(shop)))
        assert refusal(await http.post(URL, headers=bearer(ada))) == (403, "PERMISSION_DENIED")
        event = bearer(shop) | {"ce-specversion": "1.0", "ce-id": "1", "ce-source": "s", "ce-type": "t"}
        refused = await http.post("/v1/topics/other/records", headers=event)
        assert "allow shop publish topic:other" in refused.text
        for query in ("", "?follow=true"):
            assert refusal(await http.get(URL + query, headers=bearer(shop))) == (403, "PERMISSION_DENIED")
        assert len(ok(await http.get(URL, headers=bearer(ada)))["records"]) == 2
        changed = shop[:-10] + "a" * 10
        for headers in ({}, bearer(changed), bearer(shop[:40]), {"authorization": f"Basic {shop}"}):
            response = await http.post(URL, headers=headers)
            assert (*refusal(response), response.headers["www-authenticate"]) == (
                401,
                "UNAUTHENTICATED",
                "Bearer",
            )
            assert shop[20:40] not in response.text
        assert "holdfast_console_clients 1\n" in (await http.get("/metrics")).text
        async with http.stream("GET", f"{URL}?follow=true", headers=bearer(ada)):
            assert refusal(await http.post(URL, headers=bearer(shop))) == (429, "OVERLOADED")


async def test_a_browser_holds_a_session_and_never_the_token(cluster):
    token = await cluster.admin.create_token("ada")
    async with console(cluster, max_sessions=1) as http:
        assert (await http.post("/sign-in", data={"token": "wrong"})).status_code == 401
        response = await http.post("/sign-in", data={"token": token, "next": "//elsewhere.example"})
        assert (response.status_code, response.headers["location"]) == (303, "/")
        cookie = response.headers["set-cookie"]
        assert "HttpOnly" in cookie
        assert token[20:] not in cookie
        ok(await http.get(URL))
        response = await http.post("/sign-in", data={"token": token}, headers={"cookie": "another=browser"})
        assert refusal(response) == (429, "OVERLOADED")
        await http.post("/sign-out")
        assert (await http.get(URL, headers={"cookie": cookie.partition(";")[0]})).status_code == 401


async def test_a_revoked_token_ends_its_stream_and_its_requests(cluster, monkeypatch):
    monkeypatch.setattr(clients, "RECHECK_SECONDS", 0)
    token = await cluster.admin.create_token("ada")
    async with console(cluster) as http:
        async with http.stream("GET", f"{URL}?follow=true", headers=bearer(token)) as response:
            lines = response.aiter_lines()
            await next_event(lines)
            await cluster.admin.revoke_token((await cluster.admin.tokens("ada"))[0].id)
            assert (await next_event(lines))["data"]["error"]["reason"] == "UNAUTHENTICATED"
        assert refusal(await http.get(URL, headers=bearer(token))) == (401, "UNAUTHENTICATED")
        assert (await http.post("/sign-in", data={"token": token})).status_code == 401
        with pytest.raises(UnauthenticatedError):
            async with http.server.config.app.state.clients.use(token):
                pytest.fail("a page could answer from its cache")


async def test_signing_out_ends_the_streams_of_that_session_only(cluster):
    token = await cluster.admin.create_token("ada")
    async with console(cluster) as http:
        await http.post("/sign-in", data={"token": token})
        async with (
            http.stream("GET", f"{URL}?follow=true") as browser,
            http.stream("GET", f"{URL}?follow=true", headers=bearer(token)) as program,
        ):
            ended, lasting = browser.aiter_lines(), program.aiter_lines()
            await next_event(ended)
            await next_event(lasting)
            await http.post("/sign-out")
            await cluster.admin.publish("orders", b"later")
            assert (await next_event(ended))["event"] == "error"
            assert not any([line async for line in ended])
            assert (await next_event(lasting))["data"]["value"] == "later"


async def test_a_timeline_has_only_the_topics_that_the_visitor_may_read(cluster):
    await cluster.topics("salaries", "mails")
    await cluster.allow("ada", "consume mails", "publish salaries")
    for topic in ("orders", "salaries", "mails"):
        await cluster.admin.publish(topic, f"in {topic}", "job-7")
    ada = await cluster.admin.create_token("ada")
    async with console(cluster) as http:
        text = (await http.get("/timeline/search?key=job-7", headers=bearer(ada))).text
    assert text.index("in orders") < text.index("in mails")
    assert "salaries" not in text
    assert "2 records in 2 topics that you may read." in text
