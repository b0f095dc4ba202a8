"""The commands that Holdfast prints for routes do what they promise when they are run as printed."""

import json
import shlex

import pytest

from holdfast import connect_sync
from tests.support.waiting import eventually_sync


def printed(text):
    (line,) = [each for each in text.splitlines() if "holdfast route set" in each]
    return shlex.split(line[line.index("holdfast route set") :])[1:]


@pytest.mark.parametrize(
    ("name", "start", "reads_both"),
    [
        ("split", ["--partitions", "5"], False),
        ("rekeyed", ["--new-key", "json.depot"], False),
        ("both", [], True),
    ],
)
def test_each_record_is_routed_once_after_the_advice_of_a_repartitioning(
    holdfast, endpoint, name, start, reads_both
):
    old, new, east, failed = (f"{name}.{each}" for each in ("scans", "v2", "east", "failed"))

    def scan(parcel, region="east"):
        return {"parcel": parcel, "depot": "d1", "region": region}

    with connect_sync(endpoint) as bus:
        for topic in (old, east, failed):
            bus.create_topic(topic)
        bus.set_route(east, old, to=east, where="json.region == 'east'", dead_letter=failed)
        bus.publish(old, scan("first"), key="first")
        bus.publish_later(old, scan("delayed"), key="delayed", name="reminder", delay="1h")
        copying = holdfast("repartition", "start", old, new, *start, "--json").stdout
        if reads_both:
            bus.wait_for_route(json.loads(copying)["route"])
            bus.set_route(east, [old, new], to=east, where="json.region == 'east'", dead_letter=failed)
        else:
            bus.publish(old, scan("last"), key="last")
        said = holdfast("repartition", "status", old).stdout
        assert "publishers may move" not in said
        assert ("twice" in said) == reads_both
        assert holdfast(*printed(said)).stderr == ""
        holdfast("repartition", "status", old, "--before", "publishers")

        bus.publish(new, scan("moved"), key="d1" if "--new-key" in start else "moved")
        bus.publish(old, scan("late"), key="late")
        bus.publish(old, scan("elsewhere", "west"), key="elsewhere")
        bus.publish_later(old, scan("delayed"), key="delayed", name="reminder", delay=0.001)
        eventually_sync(lambda: list(bus.replay(old, where="key == 'delayed'")), bool)
        for route in (json.loads(copying)["route"], east):
            bus.wait_for_route(route)
        keys = sorted(record.key.decode() for record in bus.replay(east, linearizable=True))
    assert keys == ["delayed", "first", *([] if reads_both else ["last"]), "late", "moved"]


def test_route_set_warns_when_it_drops_the_dead_letter_topic(holdfast, endpoint):
    with connect_sync(endpoint) as bus:
        for topic in ("carts", "big", "big.failed"):
            bus.create_topic(topic)
        route = ["route", "set", "big", "--topic", "carts", "--to", "big"]
        assert holdfast(*route).stderr == ""
        assert holdfast(*route, "--dead-letter", "big.failed").stderr == ""
        warning = holdfast(*route, "--where", "key == 'a b'").stderr
        assert "no longer keeps failed records in big.failed" in warning
        assert holdfast(*printed(warning)).stderr == ""
        assert (bus.route("big").where, bus.route("big").dead_letter) == ("key == 'a b'", "big.failed")
