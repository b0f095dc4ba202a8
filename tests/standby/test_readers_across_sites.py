"""Replays, bookmarks and tables at a standby and across its promotion, in virtual time."""

import pytest
from msgspec.structs import replace

from holdfast.chaos.sim.environment.network import address_of
from holdfast.chaos.sim.services import Front
from holdfast.client.transport.endpoint import Endpoint
from holdfast.errors import HistoryChangedError, InvalidArgumentError

from .sites import Sites

both_kinds = pytest.mark.parametrize("topics", ["t", ["t"]], ids=["single", "merged"])


@pytest.fixture
def sites(monkeypatch):
    settings = Front.settings
    monkeypatch.setattr(Front, "settings", lambda self, node: replace(settings(self, node), zone=node))
    made = Sites(1)
    yield made
    made.front.close()


def values(records):
    return [record.value for record in records]


@both_kinds
def test_a_replay_continues_if_only_other_topics_lost_records(sites, topics):
    sites.run(sites.bus.create_topic("other"))
    replay, records = sites.follow(topics)
    sites.cut_off(["n2"])
    sites.run(sites.bus.publish_many("other", [b"lost"]))
    sites.lose_east()
    sites.publish(b"b")
    assert sites.cluster.run_until(lambda: len(records) == 2, 20)
    sites.cluster.restart("n2")
    sites.publish(b"c")
    assert sites.cluster.run_until(lambda: len(records) == 3, 20)
    assert values(records) == [b"a", b"b", b"c"]
    assert not replay.done()
    if topics != "t":
        for at, rest in enumerate(([b"b", b"c"], [b"c"])):
            resumed = sites.follow(topics, sites.client("n2"), resume=str(records[at].bookmark))[1]
            assert values(resumed) == rest


@both_kinds
@pytest.mark.parametrize("lost", ["record", "topic"])
def test_a_replay_that_has_read_a_lost_record_fails(sites, topics, lost):
    sites.cut_off(["n2"])
    if lost == "topic":
        sites.run(sites.bus.delete_topic("t"))
        sites.run(sites.bus.create_topic("t", partitions=1))
    bus = sites.client("n1")
    sites.publish(b"lost", bus=bus)
    replay, records = sites.follow(topics, bus)
    assert sites.cluster.run_until(lambda: b"lost" in values(records))
    sites.lose_east()
    sites.publish(b"b", b"c", bus=sites.client("n2"))
    assert sites.cluster.run_until(replay.done, 30)
    assert isinstance(replay.exception(), HistoryChangedError)
    assert records[-1].value == b"lost"
    if topics != "t":
        with pytest.raises(InvalidArgumentError, match="n2 may have lacked"):
            sites.follow(topics, sites.client("n2"), resume=records[-1].bookmark)[0].result()


def put(sites, key):
    async def publish():
        await sites.bus.publish("t", b"1", key=key)

    sites.run(publish())
    sites.cluster.run_for(0.3)


def test_a_table_forgets_lost_rows(sites):
    put(sites, "kept")
    sites.cut_off(["n2"])
    put(sites, "lost")
    table = sites.run(sites.bus.table("t").__aenter__())
    assert "lost" in table
    sites.lose_east()
    put(sites, "new")
    assert sites.cluster.run_until(lambda: "new" in table, 30)
    assert "kept" in table
    assert "lost" not in table


def test_a_standby_serves_the_readers_of_its_zone_before_and_after_its_promotion(sites, monkeypatch):
    asked, replay = set(), Endpoint.replay
    monkeypatch.setattr(Endpoint, "replay", lambda at, request: asked.add(at.address) or replay(at, request))
    near = sites.client("n1", zone="n2")
    table = sites.run(near.table("t").__aenter__())
    _, records = sites.follow("t", near)
    put(sites, "before")
    assert ("before" in table, len(records), asked) == (True, 2, {address_of("n2")})
    sites.lose_east()
    put(sites, "after")
    assert sites.cluster.run_until(lambda: "after" in table and len(records) == 3, 30)
