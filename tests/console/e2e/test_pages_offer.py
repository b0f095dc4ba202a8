"""The pages of a secure cluster ask for a token, and offer only what its identity may do."""

from __future__ import annotations

import html
import re
from datetime import timedelta

import pytest

from holdfast import GroupDefinition, Nack, Retry
from holdfast.operations.delayed_of_group import DelayedOfGroup, delayed_of_group
from holdfast.rpc.node.caller import Port
from tests.support.console import answer, serve
from tests.support.secure_clients import secured

pytestmark = pytest.mark.not_with_secure("has certificates of its own")

#: Each page, with what only the administrator finds on it.
OFFERS = {
    "/": ["token of ben"],
    "/topics": ["salaries"],
    "/topics/orders": ["Publish a record"],
    "/topics/orders/0/0": ["Publish again"],
    "/topics/orders/0/0/trail": ["/discard"],
    "/groups/billing": ["/move", "/replay", "/parked", "/cancel"],
    "/dead-letters/dead": ["/redrive", "/discard"],
    "/dead-letters/dead/0/0": ["/redrive", "/discard"],
    "/routing": ["salaries"],
    "/routing/timers": ["/cancel"],
    "/cluster/access": [">ben<"],
    "/cluster/audit": ["create topic"],
}


async def test_pages_ask_for_a_token_and_offer_only_what_it_allows(tmp_path):
    async with secured(tmp_path) as cluster:
        bus = cluster.admin
        await cluster.topics("orders", "dead", "salaries")
        await bus.publish_many("orders", [b"1", b"2"])
        await bus.publish_later("orders", b"3", delay=3600)
        definition = GroupDefinition(
            topics=["orders"], ordering="none", retry=Retry(attempts=2), dead_letter="dead"
        )
        async with bus.join("billing", definition) as member:
            records = aiter(member)
            await (await anext(records)).park(error="wait")
            await (await anext(records)).reject("bad")
        for name in ("orders", "dead", "group:billing"):
            await cluster.allow("ada", f"consume {name}")
        await bus.create_token("ben", expires=timedelta(hours=1))
        address, ca = cluster.broker.address_of(Port.TLS), cluster.folder / "tls" / "ca.crt"
        async with serve(address, tls=True, ca=ca) as http:
            http.headers["accept"] = "text/html"
            response = await http.get("/groups/billing?as=text")
            assert response.status_code == 401
            assert 'name="next" value="/groups/billing?as=text"' in response.text
            assert (await http.get("/")).status_code == 401
            for identity in ("admin", "ada"):
                token = await bus.create_token(identity)
                refused = await http.post("/sign-in", data={"token": token[:-4] + "aaaa"})
                assert (refused.status_code, token[20:-4] in refused.text) == (401, False)
                await http.post("/sign-in", data={"token": token})
                for path, offers in OFFERS.items():
                    response = await http.get(path)
                    assert (response.status_code, token[-20:] in response.text) == (200, False), path
                    found = [offer for offer in offers if offer in response.text]
                    assert found == (offers if identity == "admin" else []), (identity, path)
                assert "Certificate expires" in (await http.get("/cluster")).text
            assert (await answer(http, "/groups/billing/pause")).status_code == 403
            await http.post("/sign-in", data={"token": await bus.create_token("nobody")})
            for path in ("/topics", "/groups", "/dead-letters", "/routing"):
                assert "you have no grant" in (await http.get(path)).text, path


async def test_only_a_reader_of_the_topic_sees_the_key_and_the_value_of_a_stuck_record(tmp_path):
    async with secured(tmp_path) as cluster:
        bus = cluster.admin
        await cluster.topics("orders")
        await bus.publish("orders", "secret-value", key="secret-key")
        await bus.publish_later("orders", "later", delay=3600, name="soon")
        async with bus.join("billing", GroupDefinition(topics=["orders"])) as member:
            await (await anext(aiter(member))).park(error="wait")
        for grant in ("manage group:billing", "consume group:billing"):
            await cluster.allow("ada", grant)
        # `group retries` prints this count.
        assert await delayed_of_group(await cluster.as_("ada"), ["orders"]) == DelayedOfGroup()
        address, ca = cluster.broker.address_of(Port.TLS), cluster.folder / "tls" / "ca.crt"
        async with serve(address, tls=True, ca=ca) as http:
            for identity in ("admin", "ada"):
                await http.post("/sign-in", data={"token": await bus.create_token(identity)})
                group = (await http.get("/groups/billing")).text
                questions = re.findall(r'href="(/groups/billing/[^"]*discard[^"]*)"', group)
                assert len(questions) == (2 if identity == "admin" else 1)
                assert ("Delayed records" in group) == (identity == "admin")
                question = (await http.get("/routing/timers/cancel?topic=orders&name=soon")).text
                assert ("If this is a task of Celery" in question) == (identity == "ada")
                for path in ("/groups/billing", *questions):
                    page = (await http.get(html.unescape(path))).raise_for_status().text
                    assert ["secret-key" in page, "secret-value" in page] == [identity == "admin"] * 2, path
                    assert ('href="/topics/orders/0/0"' in page) == (identity == "admin"), path
                    assert "Discard" in page


async def test_a_viewer_sees_failures_and_can_change_nothing(tmp_path):
    async with secured(tmp_path) as cluster:
        bus = cluster.admin
        await cluster.topics("orders", "dead")
        await bus.publish("orders", "secret-value", key="secret-key")
        async with bus.join("billing", GroupDefinition(topics=["orders"], dead_letter="dead")) as member:
            await (await anext(aiter(member))).park(error="secret-error")
        async with bus.join("mail", GroupDefinition(topics=["orders"], dead_letter="dead")) as member:
            await (await anext(aiter(member))).reject(error="secret-error")
        await cluster.allow("ada", "view *")
        address, ca = cluster.broker.address_of(Port.TLS), cluster.folder / "tls" / "ca.crt"
        async with serve(address, tls=True, ca=ca) as http:
            await http.post("/sign-in", data={"token": await bus.create_token("ada")})
            paths = "/ /topics /topics/orders /groups /dead-letters /routing /routing/timers /cluster"
            for path in paths.split():
                assert "secret-" not in (await http.get(path)).raise_for_status().text, path
            page = (await http.get("/groups/billing")).text
            assert ("orders[0]@0" in page, "secret-" in page) == (True, False)
            for link in set(re.findall(r'<a [^>]*href="(/[^"#]*)', page)):
                assert (await http.get(html.unescape(link))).is_success, link
            assert 'href="/dead-letters/dead' not in page
            to_letters = 'href="/dead-letters/dead"'
            for path in ("/", "/dead-letters"):
                assert to_letters not in (await http.get(path)).text, path
            await cluster.allow("ada", "consume topic:orders")
            for path in ("/", "/dead-letters"):
                assert to_letters in (await http.get(path)).text, path
            page = (await http.get("/groups/billing")).text
            assert all(f"secret-{part}" in page for part in ("key", "value", "error"))
            assert 'href="/topics/orders/0/0"' in page
            assert 'href="/dead-letters/dead?group=billing"' in page
            assert not any(offer in page for offer in OFFERS["/groups/billing"])
            assert (await http.post("/v1/groups/billing/receive", json={})).status_code == 403


async def test_records_whose_errors_are_hidden_can_be_retried_together_but_not_given_up(tmp_path):
    async with secured(tmp_path) as cluster:
        bus = cluster.admin
        await cluster.topics("orders", "dead")
        await bus.create_group(
            "billing", GroupDefinition(topics="orders", ordering="key", dead_letter="dead")
        )
        for error in ("ValueError: malformed", "TimeoutError: bank"):
            await bus.publish("orders", "value", key=error)
            (received,) = await bus.receive("billing", wait=20)
            await bus.settle(nacks=[Nack(received.token, error, delay=600)])
        for grant in ("manage group:billing", "consume group:billing"):
            await cluster.allow("ada", grant)
        address, ca = cluster.broker.address_of(Port.TLS), cluster.folder / "tls" / "ca.crt"
        async with serve(address, tls=True, ca=ca) as http:
            await http.post("/sign-in", data={"token": await bus.create_token("ada")})
            page = (await http.get("/groups/billing")).text
            assert "2 records whose errors are not shown" in page
            (link,) = re.findall(r'href="(/groups/billing/errors/[^"]*)"', page)
            question = (await http.get(html.unescape(link))).text
            assert "Retry 2 records?" in question
            assert 'href="/topics/orders/' not in question
            fields = re.findall(r'type="hidden" name="(\w+)" value="([^"]*)', question)
            form = {name: html.unescape(value) for name, value in fields}
            for path in ("/groups/billing/errors/discard", "/groups/billing/errors/dead-letter"):
                for refused in (await http.get(path, params=form), await http.post(path, data=form)):
                    assert refused.is_client_error
                    assert "may have different errors" in refused.text
            assert len(await bus.retries("billing")) == 2
            await http.post("/groups/billing/errors/retry", data=form)
            assert await bus.receive("billing", wait=20)


async def test_the_links_of_a_shared_dead_letter_topic_work_for_the_owner_of_one_group(tmp_path):
    async with secured(tmp_path) as cluster:
        bus = cluster.admin
        await cluster.topics("orders", "mail", "dead")
        for name in ("orders", "mail"):
            await bus.create_group(name, GroupDefinition(topics=name, ordering="none", dead_letter="dead"))
            await bus.publish(name, {"of": name})
            (received,) = await bus.receive(name, wait=20)
            await bus.settle(nacks=[Nack(received.token, "bad", "reject")])
        for grant in ("manage group:orders", "consume topic:orders"):
            await cluster.allow("ada", grant)
        address, ca = cluster.broker.address_of(Port.TLS), cluster.folder / "tls" / "ca.crt"
        async with serve(address, tls=True, ca=ca) as http:
            await http.post("/sign-in", data={"token": await bus.create_token("ada")})
            waiting, seen = ["/dead-letters/dead?group=orders"], set()
            while waiting:
                seen.add(address := waiting.pop())
                page = (await http.get(address)).raise_for_status().text
                links = map(html.unescape, re.findall(r'href="(/dead-letters/dead[^"]*|\?[^"]*)"', page))
                waiting += {address.partition("?")[0] * (it[0] == "?") + it for it in links} - seen
            assert any("/value" in each for each in seen)
            assert any("as=" in each for each in seen)
