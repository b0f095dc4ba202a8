"""The HTTP API loses and repeats nothing when the leader of three broker processes is killed."""

from __future__ import annotations

import asyncio

import pytest

import holdfast
from holdfast.chaos.processes import LocalCluster
from tests.support.console import next_event, ok, serve

pytestmark = pytest.mark.not_with_secure("a console takes tokens, not certificates")

RECORDS = "/v1/topics/orders/records"
COUNT = 40


async def post(http, path, **request):
    """Repeat a request as the manual says: whenever the answer is retriable."""
    while (response := await http.post(path, **request)).status_code != 200:
        assert response.json()["error"]["retriable"], response.text
        await asyncio.sleep(float(response.headers["retry-after"]))
    return response.json()


def publish(http, number):
    return post(http, RECORDS, content=str(number), headers={"idempotency-key": f"order-{number}"})


@pytest.mark.timeout(180)
async def test_publishes_streams_cursors_and_leases_survive_the_leader(tmp_path):
    with LocalCluster(tmp_path) as cluster:
        async with holdfast.connect(cluster.endpoints) as bus:
            await bus.create_topic("orders", idempotency_ttl_ms=600_000)
        leader = cluster.wait_leader()
        # The leader comes first, so that the stream and the pages read from the broker that is killed.
        endpoints = [cluster.brokers[leader].endpoint, *cluster.endpoints]
        async with serve(",".join(endpoints)) as http, http.stream("GET", f"{RECORDS}?follow=true") as stream:
            assert stream.status_code == 200, await stream.aread()
            lines = stream.aiter_lines()
            await next_event(lines)
            first = await publish(http, 0)
            page = ok(await http.get(RECORDS))
            asked = {"wait": 30, "definition": {"topics": ["orders"], "ack_timeout": 600}}
            [leased] = (await post(http, "/v1/groups/billing/receive", json=asked))["records"]

            in_flight = [asyncio.create_task(publish(http, number)) for number in range(1, COUNT)]
            await in_flight[0]
            cluster.brokers[leader].kill()
            stored = [first, *await asyncio.gather(*in_flight)]

            assert await publish(http, 0) == first | {"duplicate": True}
            expected = sorted((ack["offset"], str(number)) for number, ack in enumerate(stored))
            assert [offset for offset, _ in expected] == list(range(COUNT))
            followed = [(await next_event(lines))["data"] for _ in range(COUNT)]
            paged = page["records"] + ok(await http.get(RECORDS, params={"start": page["next"]}))["records"]
            settled = await post(http, "/v1/groups/billing/settle", json={"acks": [leased["token"]]})
            assert settled == {"refused": []}
            received = [leased]
            while len(received) < COUNT:
                asked = {"max_records": COUNT, "wait": 30, "request_id": str(len(received))}
                records = (await post(http, "/v1/groups/billing/receive", json=asked))["records"]
                await post(http, "/v1/groups/billing/settle", json={"acks": [it["token"] for it in records]})
                received += records
            for found in (followed, paged, received):
                assert [(record["offset"], record["value"]) for record in found] == expected
