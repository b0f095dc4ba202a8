"""Brokers start on old snapshots of their disks: real services and clients, in virtual time."""

import asyncio
import json
from dataclasses import replace

import pytest

from holdfast.chaos.sim.environment.network import address_of, peer_address_of
from holdfast.chaos.sim.plans.plan import Plan
from holdfast.chaos.sim.plans.planner import make_plan
from holdfast.chaos.sim.run import run
from holdfast.chaos.sim.sabotage import NONE
from holdfast.chaos.sim.scenarios.rollbacks import Rollbacks
from holdfast.cli.commands.export_lost import export_lost
from holdfast.client.options import ClientOptions
from holdfast.cluster.erasure.vacuum import vacuum
from holdfast.cluster.levels import LATEST
from holdfast.errors import HistoryChangedError
from holdfast.storage import leaderships
from holdfast.storage.identity import open_store
from tests.support.old_levels import serve_every_level

ALL = ("n1", "n2", "n3")
SHORT_LOG = {"keep_entries": 3, "keep_entries_for_laggards": 3}


class Week(Rollbacks):
    """Runs three brokers, and has snapshots of their disks with the record `monday`."""

    def __init__(self, **settings):
        super().__init__(Plan(1, nodes=3, settings=1, storm=0.0, faults=(), level=LATEST), NONE)
        self.cluster.settings = replace(self.cluster.settings, **settings)
        self.found()
        self.call(lambda bus: bus.create_topic("orders"))
        self.publish(b"monday")
        self.snapshots = {node_id: self.snapshot(node_id) for node_id in ALL}
        self._programs = []

    def call(self, work):
        result = self._operate([address_of(self.cluster.elect(20).node_id)], work)
        self.cluster.run_for(0.3)
        return result

    def publish(self, *values):
        async def one_by_one(bus):
            for value in values:
                await bus.publish("orders", value)

        self.call(one_by_one)

    def follow(self, source, *node_ids, **options):
        values = []
        process = self.front.process("reader")
        endpoints = list(map(address_of, node_ids or ALL))

        async def read():
            async with process.client(
                ClientOptions(trace_context=False, **options), endpoints=endpoints
            ) as bus:
                async for record in bus.replay(source, follow=True, timeout=60):
                    values.append(record.value)

        self._programs.append(process.loop.create_task(read()))
        self.cluster.run_for(0.5)
        return self._programs[-1], values

    def elect_anew(self, times):
        for _ in range(times):
            self.cluster.elect().engine.hand_over("", 2.0)
            self.cluster.run_for(0.2)

    def roll_back(self, *node_ids):
        for node_id in ALL:
            self.cluster.crash(node_id)
        for node_id in node_ids:
            self.cluster.nodes[node_id].store.exchange(self.snapshots[node_id])
            self.cluster.start(node_id)

    def cut_reader(self, *node_ids):
        for node_id in node_ids:
            self.front.clients.cut("reader", address_of(node_id), "refused")

    def roles(self):
        return {each.node_id: each.role for each in self.call(lambda bus: bus.cluster_health()).brokers}

    def core(self, node_id):
        return self.cluster.nodes[node_id].engine.core


@pytest.fixture
def make():
    made = []

    def make(**settings):
        made.append(Week(**settings))
        return made[-1]

    yield make
    for week in made:
        assert week.violations == []
        week.front.close()


@pytest.mark.parametrize("source", ["orders", "ord*"])
@pytest.mark.parametrize("new_records", [0, 8])
def test_a_reader_fails_after_all_disks_went_back(make, source, new_records):
    week = make()
    reader, values = week.follow(source)
    week.publish(b"tuesday", b"tuesday")
    week.cut_reader(*ALL)
    week.roll_back(*ALL)
    week.publish(*[b"wednesday"] * new_records)
    week.front.clients.heal_all()
    assert week.cluster.run_until(reader.done, 30)
    with pytest.raises(HistoryChangedError, match="old snapshots"):
        reader.result()
    assert values == [b"monday", b"tuesday", b"tuesday"]


def test_a_reader_that_resumed_without_a_leader_fails_once_there_is_one(make):
    week = make()
    reader, _ = week.follow("orders")
    week.elect_anew(3)
    week.call(lambda bus: bus.create_topic("other"))
    week.cut_reader(*ALL)
    week.cluster.restart(week.cluster.elect().node_id)
    week.front.clients.heal_all()
    week.publish(b"tuesday")
    week.roll_back("n1")
    week.cluster.run_for(8)
    assert not reader.done()
    week.cluster.nodes["n2"].store.exchange(week.snapshots["n2"])
    week.cluster.start("n2")
    assert week.cluster.run_until(reader.done, 30)
    assert isinstance(reader.exception(), HistoryChangedError)


@pytest.mark.parametrize("settings", [{}, SHORT_LOG], ids=["long log", "trimmed log"])
@pytest.mark.parametrize("elections", [0, 1, 4], ids=["lower term", "same term", "higher term"])
def test_the_intact_broker_keeps_its_records_and_disturbs_nobody(make, settings, elections):
    week = make(**settings)
    week.elect_anew(elections)
    week.publish(b"tuesday-1", b"tuesday-2")
    week.roll_back("n1", "n2")
    week.publish(*[b"wednesday"] * 20)
    term = week.core("n1").term
    week.cluster.start("n3")
    week.cluster.run_for(3)
    assert week.roles()["n3"] == "foreign"
    assert week.core("n1").term == term
    assert week.export("n3") == [b"tuesday-1", b"tuesday-2"]
    assert week.export("n1") == [b"wednesday"] * 20


@pytest.mark.parametrize("settings", [{}, SHORT_LOG], ids=["long log", "trimmed log"])
def test_a_link_that_is_older_than_the_fork_overwrites_nothing(make, settings):
    week = make(**settings)
    week.publish(b"tuesday-1", b"tuesday-2")
    week.roll_back("n1", "n2")
    week.cluster.start("n3")
    week.cluster.pause("n3")
    week.publish(*[b"wednesday"] * 20)
    week.cluster.resume("n3")
    week.cluster.run_for(3)
    assert week.roles()["n3"] == "foreign"
    assert week.export("n3") == [b"tuesday-1", b"tuesday-2"]


@pytest.mark.quick
def test_a_broker_follows_no_leader_that_lacks_only_its_last_committed_entry(make):
    week = make()
    week.elect_anew(1)
    week.publish(b"tuesday")
    week.roll_back("n1", "n2")
    intact = week.cluster.start("n3").engine.core
    assert intact.commit_index == intact.journal.leaderships()[-1].first_index
    week.cluster.pause("n3")
    week.publish(b"wednesday")
    week.cluster.resume("n3")
    week.cluster.run_for(0.5)
    assert week.export("n3") == [b"tuesday"]


def test_readers_leave_the_intact_broker_and_only_those_of_its_version_fail(make):
    week = make()
    old, _ = week.follow("orders")
    week.publish(b"tuesday-1", b"tuesday-2")
    week.cut_reader(*ALL)
    week.roll_back("n1", "n2")
    week.publish(b"wednesday")
    week.cluster.start("n3")
    week.front.clients.heal_all()
    week.cut_reader("n1", "n2")
    week.cluster.run_for(5)
    week.front.clients.heal_all()
    new, values = week.follow("orders", "n1")
    week.cut_reader("n1", "n2")
    week.cluster.run_for(5)
    week.front.clients.heal_all()
    week.publish(b"thursday")
    assert week.cluster.run_until(lambda: old.done() and b"thursday" in values, 30)
    assert isinstance(old.exception(), HistoryChangedError)
    assert (new.done(), values) == (False, [b"monday", b"wednesday", b"thursday"])


def test_the_command_exports_what_only_the_intact_broker_has(make, tmp_path, capsys):
    week = make()
    week.call(lambda bus: bus.publish_later("orders", b"later", delay=3600))
    week.publish(b"tuesday")
    week.roll_back("n1", "n2")
    week.publish(b"wednesday")
    week.cluster.start("n3")
    week.cluster.run_for(2)
    week.cluster.crash("n3")
    store = open_store(tmp_path / "n3", "sim", "n3", 1 << 24)
    for table, rows in week.back_up("n3").items():
        for key, value in rows:
            store.writer().put(table, key, value)
    store.commit()
    store.close()
    export_lost(tmp_path / "n3", tmp_path / "lost")
    assert json.loads((tmp_path / "lost/orders.ndjson").read_text())["value"] == "tuesday"
    assert json.loads((tmp_path / "lost/delayed/orders.ndjson").read_text())["value"] == "later"
    notes = capsys.readouterr().err
    assert "has all waiting records" in notes
    assert "holdfast import TOPIC --file FILE" in notes
    assert "the folder delayed cannot be imported" in notes


def test_an_emptied_broker_ends_the_conflict(make):
    week = make()
    week.publish(b"tuesday-1", b"tuesday-2")
    week.roll_back("n1", "n2")
    week.publish(b"wednesday")
    week.cluster.start("n3")
    week.cluster.run_for(2)
    week.cluster.wipe("n3")
    week.cluster.start("n3")
    week.cluster.run_for(5)
    assert week.roles()["n3"] == "follower"
    assert [week.export(node_id) for node_id in ALL] == [None] * 3


def test_an_uncommitted_tail_of_a_repeated_term_is_dropped(make, caplog):
    week = make()
    cluster = week.cluster
    if cluster.elect().node_id == "n3":
        week.elect_anew(1)
    week.publish(b"monday")
    week.snapshots = {node_id: week.snapshot(node_id) for node_id in ALL}
    cluster.elect().engine.hand_over("n3", 2.0)
    assert cluster.run_until(lambda: week.core("n3").leading)
    term = week.core("n3").term
    week.roll_back("n1", "n2")
    week.publish(b"wednesday")
    assert week.core("n1").journal.last_term == term
    cluster.start("n3")
    assert week.core("n3").journal.last_term == term
    cluster.settle()
    assert week.core("n3").journal.leaderships() == week.core("n1").journal.leaderships()
    assert "their term was used twice" in caplog.text
    assert week.roles()["n3"] == "follower"


@pytest.mark.parametrize("settings", [{}, SHORT_LOG], ids=["long log", "trimmed log"])
def test_a_follower_and_a_reader_that_missed_more_than_the_table_holds_catch_up(make, monkeypatch, settings):
    monkeypatch.setattr(leaderships, "MAX_LEADERSHIPS", 3)
    week = make(**settings)
    reader, values = week.follow("orders")
    week.cut_reader(*ALL)
    week.cluster.crash("n3")
    for _ in range(6):
        week.cluster.restart("n1")
        week.cluster.restart("n2")
        week.publish(b"tuesday")
    week.cluster.start("n3")
    week.front.clients.heal_all()
    week.cluster.settle()
    assert week.cluster.run_until(lambda: len(values) == 7, 30)
    assert (reader.done(), week.export("n3")) == (False, None)


def test_a_deposed_leaders_tail_is_no_other_version(make):
    week = make()
    week.elect_anew(1)
    cluster = week.cluster
    deposed = cluster.elect().node_id
    cluster.network.partition([deposed], [each for each in ALL if each != deposed])
    cluster.nodes[deposed].engine.core.append_configuration(cluster.configuration.encode())
    cluster.run_for(3)
    week.publish(b"tuesday")
    cluster.network.heal_all()
    cluster.settle()
    assert [week.export(node_id) for node_id in ALL] == [None] * 3


def test_erase_and_vacuum_are_no_other_version(make):
    week = make()
    week.elect_anew(2)
    reader, values = week.follow("orders")
    week.call(lambda bus: bus.publish("orders", b"secret", key="ada"))
    week.cut_reader(*ALL)
    week.call(lambda bus: bus.erase(["orders"], ["ada"]))
    week.publish(b"tuesday")
    for node_id in ALL:
        week.cluster.crash(node_id)
        vacuum(week.cluster.nodes[node_id].store)
        week.cluster.start(node_id)
        week.publish(b"tuesday")
    week.front.clients.heal_all()
    assert week.cluster.run_until(lambda: values.count(b"tuesday") == 4, 30)
    assert not reader.done()
    assert [week.export(node_id) for node_id in ALL] == [None] * 3


def test_recovering_the_intact_broker_keeps_its_version(make):
    week = make()
    week.elect_anew(1)
    week.publish(b"tuesday-1", b"tuesday-2")
    week.roll_back("n1", "n2")
    week.publish(b"wednesday")
    week.cluster.start("n3")
    week.cluster.run_for(2)
    for node_id in ALL:
        week.cluster.crash(node_id)
    week.restore("n3", week.back_up("n3"))
    week.cluster.renew("n1")
    week.call(lambda bus: bus.add_brokers({"n1": (address_of("n1"), peer_address_of("n1"))}))
    week.cluster.restart("n1")
    week.publish(b"thursday")
    _, values = week.follow("orders", "n1", discover=False)
    assert values == [b"monday", b"tuesday-1", b"tuesday-2", b"thursday"]
    assert [week.export("n1"), week.export("n3")] == [None, None]


def test_leaders_below_the_level_write_no_id(make, monkeypatch):
    serve_every_level(monkeypatch)
    week = make(max_level=6)
    week.elect_anew(2)
    with week.cluster.nodes["n1"].store.read() as reader:
        assert leaderships.read(reader) == [leaderships.UNNAMED]


@pytest.mark.parametrize("seed", [1, 2, 3])
def test_the_scenario_keeps_its_promises(seed):
    assert run(make_plan(seed, scenario="rollbacks")).violations == ()


@pytest.mark.parametrize("intact", [(), ("n3",)], ids=["all disks", "two disks"])
def test_a_publisher_that_has_seen_a_higher_term_finds_the_leader(make, caplog, intact):
    week = make()
    week.elect_anew(5)
    process, stored = week.front.process("publisher"), []

    async def publish():
        endpoints = list(map(address_of, ALL))
        async with process.client(ClientOptions(trace_context=False), endpoints=endpoints) as bus:
            for _ in range(12):
                stored.append(await bus.publish("orders", b"daily"))
                await asyncio.sleep(5)

    publisher = process.loop.create_task(publish())
    assert week.cluster.run_until(lambda: stored)
    week.roll_back(*(each for each in ALL if each not in intact))
    week.publish(b"wednesday")
    for node_id in intact:
        week.cluster.start(node_id)
    assert week.cluster.run_until(publisher.done, 70)
    publisher.result()
    assert caplog.text.count("although a broker has reported term") == 1
