"""By default, a replay gives each event once, and is complete or fails."""

import json

import pytest

from holdfast import Client, GroupDefinition, Nack
from holdfast.client.consuming import originals
from holdfast.client.consuming.replay import Replay
from holdfast.errors import InvalidArgumentError, NoLeaderError
from holdfast.integrations.arrow import scan
from holdfast.rpc.services.consume.replay import ReplayService
from holdfast.rpc.services.consume.wanted_offsets import WantedOffsets


@pytest.fixture
def shop(commands):
    """The payments 1 to 3 are stored, and 2 and 3 have become dead letters an hour later."""
    bus = commands.bus
    for topic in ("payments", "dead", "other"):
        bus.create_topic(topic, partitions=1)
    bus.create_group("g", GroupDefinition(topics="payments", dead_letter="dead", ordering="none"))
    bus.publish_many("payments", ["1", "2"])
    commands.test.advance("1h")
    bus.publish("payments", "3")
    first, *failed = (each.token for each in bus.receive("g", 3))
    bus.settle([first], nacks=[Nack(each, kind="reject") for each in failed])
    return commands


def read(shop, topic="payments", **options):
    return "".join(each.value.decode() for each in shop.bus.replay(topic, **options))


def printed(shop, line):
    return "".join(json.loads(row)["value"] for row in shop(line).out.splitlines())


def test_every_reader_leaves_out_a_copy_whose_original_is_stored(shop):
    shop.bus.redrive_dead_letters("dead")
    assert read(shop) == read(shop, ["payments"]) == printed(shop, "export payments") == "123"
    assert printed(shop, "replay payments --json") == "123"
    assert printed(shop, "replay payments --last 2 --json") == "23"
    assert read(shop, skip_redriven=False) == printed(shop, "export payments --with-redriven") == "12323"
    assert read(shop, "dead") == "23"
    assert read(shop, start=3) == ""


def test_a_copy_stays_if_its_original_has_expired(shop):
    shop.bus.redrive_dead_letters("dead")
    shop.bus.change_topic("payments", retention="30m")
    shop.test.advance("5m")
    assert read(shop) == printed(shop, "export payments") == "32"
    assert read(shop, skip_redriven=True) == "3"


def test_a_copy_in_another_topic_stays_but_a_scan_gives_it_only_on_request(shop):
    pyarrow = pytest.importorskip("pyarrow")
    shop.bus.redrive_dead_letters("dead", to="other")
    assert read(shop, "other") == "23"
    assert pyarrow.table(scan(shop.bus, "other")).num_rows == 0
    assert pyarrow.table(scan(shop.bus, "other", skip_redriven=None))["value"].to_pylist() == [b"2", b"3"]


@pytest.mark.parametrize(("start", "expected"), [(0, "123"), (2, "323")])
def test_after_an_import_only_the_same_record_counts_as_the_original(shop, tmp_path, start, expected):
    shop.bus.redrive_dead_letters("dead")
    shop(f"export payments --with-redriven --from {start} --file {tmp_path}/all")
    shop(f"import other --file {tmp_path}/all")
    assert read(shop, "other") == expected


def test_only_a_batch_with_copies_costs_a_further_read(shop, monkeypatch):
    calls, stored = [], originals._stored
    monkeypatch.setattr(originals, "_stored", lambda *given: calls.append(given[-1]) or stored(*given))
    shop.bus.publish("payments", "4", headers={"trace": "t"})
    assert (read(shop), calls) == ("1234", [])
    shop.bus.redrive_dead_letters("dead")
    assert (read(shop), calls) == ("1234", [[1, 2]])


def test_one_call_finds_the_scattered_originals_of_a_batch_and_skips_the_records_between(shop, monkeypatch):
    bus, sent, take = shop.bus, [], Replay._take
    bus.create_topic("long", partitions=1)
    bus.create_group("h", GroupDefinition(topics="long", dead_letter="other", ordering="none"))
    for _ in range(20):
        bus.publish_many("long", ["x"] * 200)
        failed, *others = (each.token for each in bus.receive("h", 200))
        bus.settle(others, nacks=[Nack(failed, kind="reject")])
    bus.redrive_dead_letters("other")
    assert len(read(shop, "long", start=4000, skip_redriven=False)) == 20

    def noting(replay, response):
        for batch in take(replay, response):
            sent.append((replay, len(batch)))
            yield batch

    monkeypatch.setattr(Replay, "_take", noting)
    assert read(shop, "long", start=4000) == ""
    assert (len({replay for replay, _ in sent}), sum(count for _, count in sent)) == (2, 40)
    assert printed(shop, "export long") == "x" * 4000


def test_a_replay_looks_for_a_bounded_number_of_offsets():
    with pytest.raises(InvalidArgumentError, match="at most 10,000 offsets"):
        WantedOffsets(range(10_001))


async def without_leader(_, timeout, *, needed):
    if needed:
        raise NoLeaderError("no leader is known")
    return False


def test_without_a_leader_a_replay_with_an_end_fails_and_names_the_way_out(shop, monkeypatch):
    def impatient(self, topic, read=Client.replay_batches, **options):
        return read(self, topic, **options | {"timeout": 0.3})

    monkeypatch.setattr(ReplayService, "_catch_up", without_leader)
    monkeypatch.setattr(Client, "replay_batches", impatient)
    for topic, options in ("payments", {}), ("pay*", {}), ("payments", {"follow": True, "end": "latest"}):
        with pytest.raises(NoLeaderError, match="set `linearizable` to false"):
            read(shop, topic, **options)
    assert "--no-linearizable" in shop("replay payments", status=1).err
    assert read(shop, linearizable=False) == "123"
    assert printed(shop, "replay payments --no-linearizable --json") == "123"
    assert printed(shop, "replay payments --follow --limit 3 --json") == "123"
