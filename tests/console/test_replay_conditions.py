"""Pages and event streams never pass a record that their condition cannot judge."""

from __future__ import annotations

import json

import httpx
import pytest

from holdfast.web.app import create_app
from holdfast.web.settings import Settings
from tests.support.console import ok

URL = "/v1/topics/sales/records"


@pytest.fixture(params=[{"n": "5"}, b"text"])
async def http(client, test, request):
    transport = httpx.ASGITransport(create_app(Settings(endpoints=[]), lambda token: client))
    async with client, httpx.AsyncClient(transport=transport, base_url="http://localhost") as http:
        await client.create_topic("sales", partitions=1)
        await client.publish_many("sales", [{"n": 5}, {}, request.param, b"", {"n": 5}], keys=list("abcde"))
        yield http


def offsets(page):
    return [row["offset"] for row in page["records"]]


async def test_pages_stop_at_the_record_and_the_error_says_how_to_pass_it(http):
    query = {"where": "json.n == 5"}
    first = ok(await http.get(URL, params=query))
    assert (offsets(first), first["more"], first["skipped"]) == ([0], True, 1)
    refused = await http.get(URL, params=query | {"start": first["next"]})
    error = refused.json()["error"]
    assert (refused.status_code, "sales[0]@2" in error["message"]) == (409, True)
    last = ok(await http.get(URL, params=query | {"start": error["metadata"]["next"]}))
    assert (offsets(last), last["more"], last["skipped"]) == ([4], False, 1)


async def test_a_stream_ends_with_an_error_and_resumes_before_the_record(http):
    async def read(last_id):
        query = {"where": "json.n == 5", "follow": True, "end": "latest"}
        text = (await http.get(URL, params=query, headers={"last-event-id": last_id})).text
        fields = [line.partition(": ")[::2] for line in text.splitlines()]
        return ([value for name, value in fields if name == wanted] for wanted in ("event", "id", "data"))

    names, ids, data = await read("")
    assert (names, json.loads(data[0])["offset"]) == (["skipped", "error"], 0)
    names, _, data = await read(ids[-1])
    assert names == ["error"]
    names, _, data = await read(json.loads(data[0])["error"]["metadata"]["next"])
    assert (names, json.loads(data[0])["offset"]) == (["skipped", "end"], 4)
