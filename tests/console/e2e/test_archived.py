"""HTTP serves archived records like local ones, and names the offsets that it cannot read."""

import pytest

from tests.support.archiving_broker import archiving
from tests.support.console import next_event, ok, serve
from tests.support.waiting import eventually

pytestmark = pytest.mark.not_with_secure("the console has no certificate")

RECORDS = "/v1/topics/t/records"
ONE_RECORD = "/v1/topics/t/partitions/0/records/0"
RECEIVE = {"max_records": 100, "wait": 0, "definition": {"topics": ["t"], "ordering": "none"}}


async def test_http_reads_archived_records_and_never_skips_a_missing_object(tmp_path):
    async with archiving(tmp_path) as site, serve(site.broker.client_address) as http:
        local = ok(await http.get(RECORDS))["records"]
        assert len(local) == 9
        await site.archive()
        path = tmp_path / "archive" / site.objects()[0].name
        hidden = path.rename(tmp_path / "hidden")
        for response in (
            await http.get(RECORDS),
            await http.get(ONE_RECORD),
            await http.post("/v1/groups/g/receive", json=RECEIVE),
        ):
            assert response.status_code == 500, response.text
            assert "offsets 0 to 3" in response.json()["error"]["message"]
        async with http.stream("GET", RECORDS, params={"follow": True}) as stream:
            lines = stream.aiter_lines()
            assert "data" not in await next_event(lines)
            assert "offsets 0 to 3" in (await next_event(lines))["data"]["error"]["message"]

        async def is_readable():
            return (await http.get(RECORDS)).is_success

        hidden.rename(path)
        # The broker pauses before it repeats a failed download.
        await eventually(is_readable)
        assert ok(await http.get(RECORDS))["records"] == local
        assert ok(await http.get(ONE_RECORD)) == local[0]
        async with http.stream("GET", RECORDS, params={"follow": True}) as stream:
            lines = stream.aiter_lines()
            assert "data" not in await next_event(lines)
            assert [(await next_event(lines))["data"] for _ in local] == local
        received = []
        while records := ok(await http.post("/v1/groups/g/receive", json=RECEIVE))["records"]:
            received += records
        assert [each["value"] for each in received] == [each["value"] for each in local]
