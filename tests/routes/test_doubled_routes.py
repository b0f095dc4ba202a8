"""`apply` and `doctor` warn of two routes that copy the same records to one target."""

import pytest

from holdfast.operations.checkup import check_up
from tests.apply.kit import apply, empty_cluster, passes, plan_of

FILE = '[topics.scans]\n[topics.east]\n[routes.{}]\ntopics = ["scans"]\nto = "east"\nwhere = "json.n >= 0"\n'
DELETE, LOOK = "holdfast route delete old", "holdfast route list"


@pytest.mark.parametrize(
    ("old", "new", "command"),
    [
        ({}, {}, DELETE),
        ({"where": "json.a == 'x' && json.n > 1"}, {"where": "json['n']>1 && (json.a==\"x\")"}, DELETE),
        ({"topics": "none.*"}, {"topics": "none.*"}, DELETE),
        ({}, {"where": "json.n > 1"}, LOOK),
        ({"where": "json.n > 1 && key == 'a'"}, {"where": "key == 'b' || json.n > 1"}, LOOK),
        ({"topics": ["scans.eu", "other"]}, {}, LOOK),
        ({"topics": "scans.*"}, {}, LOOK),
        ({"topics": "scans.*"}, {"topics": "*.eu"}, LOOK),
        ({"topics": "scans.*", "exclude": "*.eu"}, {}, None),
        ({"topics": "other"}, {}, None),
        ({"to": "other"}, {}, None),
        ({"where": "json.n > 1 && key == 'a'"}, {"where": "json.n > 1 && key == 'b'"}, None),
        ({"new_key": "json.sender"}, {"new_key": "json.receiver"}, None),
    ],
)
async def test_the_doctor_advises_a_deletion_only_if_it_loses_nothing(client, test, old, new, command):
    for topic in ("scans.eu", "other", "east"):
        await client.create_topic(topic)
    for name, options in (("old", old), ("new", new)):
        await client.set_route(name, **{"topics": "scans.eu", "to": "east"} | options)
        await test.advance(1)
    found = [it.command for it in (await check_up(client, limit=5)).findings if it.kind == "routes_double"]
    assert found == ([command] if command else [])


@pytest.mark.parametrize(("old", "new"), [("atlantic", "eastern"), ("eastern", "atlantic")])
async def test_apply_names_the_former_route_until_it_is_deleted(old, new):
    async with empty_cluster() as bus:
        await apply(bus, FILE.format(old))
        for _ in ("before the change", "after it"):
            (warning,) = (await plan_of(bus, FILE.format(new))).differences
            assert warning.keys == ("routes", new)
            assert warning.text.endswith(f": holdfast route delete {old}")
            await apply(bus, FILE.format(new))
        assert await passes(bus, FILE.format(new), strict=False)
        assert (await plan_of(bus, "[topics.scans]")).differences == []
        await bus.delete_route(old)
        assert (await plan_of(bus, FILE.format(new))).differences == []


async def test_a_record_that_is_published_with_the_headers_of_a_copy_is_no_copy(client, test):
    await client.create_topic("east")
    await client.publish("east", b"", headers={"holdfast-route": "r/scans/0/0", "kept": "yes"})
    assert [list(it.headers) async for it in client.replay("east")] == [[("kept", b"yes")]]
