"""What running clients do when their cluster is restored: real services and clients, in virtual time."""

import asyncio
import logging
from dataclasses import replace

import grpc
import pytest

from holdfast.chaos.sim.environment.network import address_of
from holdfast.chaos.sim.plans.plan import Plan
from holdfast.chaos.sim.sabotage import NONE
from holdfast.chaos.sim.scenarios.restores import Restores
from holdfast.client.model.events import AckRefused, Lost
from holdfast.client.model.groups import GroupDefinition, Retry
from holdfast.client.options import ClientOptions
from holdfast.client.transport.failures import from_rpc
from holdfast.cluster.levels import LATEST
from holdfast.errors import HistoryChangedError
from holdfast.v1 import bus_pb2

PLAN = Plan(1, nodes=1, settings=1, storm=0.0, faults=(), level=LATEST)
SHARED = GroupDefinition(topics=["t"], ordering="none")


class Site(Restores):
    """One broker with the topic `t`, and one client."""

    def __init__(self):
        super().__init__(PLAN, NONE)
        self.found()
        self.process = self.front.process("client")
        self.bus = self.client()
        self.run(self.bus.create_topic("t"))

    def client(self):
        return self.run(self.process.client(ClientOptions(trace_context=False)).start())

    def begin(self, work):
        return self.process.loop.create_task(work)

    def run(self, work):
        task = work if isinstance(work, asyncio.Task) else self.begin(work)
        assert self.cluster.run_until(task.done, 60)
        return task.result()

    def do(self, call, *arguments, **named):
        """Make a call that needs the client's event loop."""

        async def make():
            return call(*arguments, **named)

        return self.run(make())

    def publish(self, *values, bus=None):
        self.run((bus or self.bus).publish_many("t", values))

    def restore_and_publish(self, backup, *values):
        """Restore, and publish with another client before the first one can reconnect."""
        self.front.clients.cut("client", address_of("n1"), "refused")
        self.restore("n1", backup)

        async def publish(bus):
            await bus.publish_many("t", values)

        self._operate([address_of("n1")], publish)
        self.front.clients.heal_all()

    def call(self, name, request, response, metadata=()):
        async def make():
            method = self.process.channel(address_of("n1")).unary_unary(
                f"/holdfast.v1.EventBus/{name}", type(request).SerializeToString, response.FromString
            )
            return await method(request, timeout=10, metadata=metadata)

        return self.run(make())


@pytest.fixture
def site():
    made = Site()
    yield made
    assert made.violations == []
    made.front.close()


def values(records):
    return [record.value for record in records]


def test_acks_of_old_records_settle_no_new_ones(site, caplog):
    events = []
    member = site.do(site.bus.join, "g", SHARED, on_event=events.append)
    site.cluster.run_for(1)
    backup = site.back_up("n1")
    site.publish(b"old-0", b"old-1")
    pending, late = site.run(member.take(2))
    site.cluster.crash("n1")
    site.do(pending.ack)
    site.restore_and_publish(backup, b"new-0", b"new-1")

    new = site.run(member.take(2))
    assert values(new) == [b"new-0", b"new-1"]
    with pytest.raises(HistoryChangedError, match="do not count"):
        site.run(member.settled())
    site.do(late.ack)
    with pytest.raises(HistoryChangedError):
        site.run(member.settled())
    assert [event.first_offset for event in events if isinstance(event, AckRefused)] == [0, 1]
    assert [event.offset for event in events if isinstance(event, Lost)] == [1]
    assert member.committed.get(("t", 0), 0) == 0

    for record in new:
        site.do(record.ack)
    site.run(member.settled())
    assert member.committed == {("t", 0): 2}
    warnings = [line for line in caplog.records if line.name.startswith("holdfast.client")]
    assert [(line.levelno, "were restored" in line.message) for line in warnings] == [(logging.WARNING, True)]


@pytest.mark.parametrize("redelivered", [False, True])
def test_a_transaction_consumes_no_old_record(site, redelivered):
    member = site.do(site.bus.join, "g", replace(SHARED, semantics="exactly_once"))
    site.cluster.run_for(1)
    backup = site.back_up("n1")
    site.publish(b"old")
    (old,) = site.run(member.take(1))
    site.restore_and_publish(backup, b"new")
    if redelivered:
        site.run(member.take(1))
    transaction = site.do(site.bus.transaction)
    transaction.consume(old)
    with pytest.raises(HistoryChangedError):
        site.run(transaction.commit())


def test_a_transaction_that_only_publishes_goes_on(site):
    site.restore_and_publish(site.back_up("n1"), b"new")
    transaction = site.do(site.bus.transaction)
    transaction.publish("t", b"mine")
    assert site.run(transaction.commit()).acks[0].offset == 1


def test_a_group_that_the_backup_lacks_does_not_begin_at_the_latest_again(site):
    site.publish(b"before the group")
    site.cluster.run_for(1)
    backup = site.back_up("n1")
    members = [
        site.do(site.bus.join, "defined", replace(SHARED, start="latest")),
        site.do(site.bus.subscribe, "t", group="plain", initial="latest"),
    ]
    site.cluster.run_for(1)
    site.restore_and_publish(backup, b"new")
    for member in members:
        assert values(site.run(member.take(5))) == [b"new"]


def test_a_replay_fails_only_if_it_holds_offsets(site):
    async def read(bus, **bounds):
        return values([record async for record in bus.replay("t", **bounds)])

    other = site.client()
    site.restore_and_publish(site.back_up("n1"), b"new-0", b"new-1")
    assert site.run(read(other)) == [b"new-0", b"new-1"]
    with pytest.raises(HistoryChangedError, match="replay of t"):
        site.run(read(site.bus, start=1))
    assert site.run(read(site.bus, start=1)) == [b"new-1"], "the caller has been told"


def test_a_call_that_changes_the_cluster_is_not_carried_into_another_history(site):
    site.restore_and_publish(site.back_up("n1"), b"new")
    with pytest.raises(HistoryChangedError, match="DeleteTopic"):
        site.run(site.bus.delete_topic("t"))
    assert [topic.name for topic in site.run(site.bus.topics())] == ["t"]


def test_records_are_not_spread_over_the_partitions_of_another_history(site):
    site.run(site.bus.create_topic("u", partitions=4))
    backup = site.back_up("n1")
    site.run(site.bus.delete_topic("u"))
    site.run(site.bus.create_topic("u", partitions=2))
    site.run(site.bus.publish_many("u", [b"old"]))
    site.restore_and_publish(backup, b"new")
    keys = [b"%d" % number for number in range(20)]
    with pytest.raises(HistoryChangedError, match="other partitions"):
        site.run(site.bus.publish_many("u", keys, keys=keys))
    assert len(site.run(site.bus.publish_many("u", keys, keys=keys)).acks) == 4


def test_a_token_of_receive_settles_nothing_in_another_history(site):
    receive = bus_pb2.ReceiveRequest(group="g", wait_ms=500, definition={"topics": ["t"]})
    site.call("Receive", receive, bus_pb2.ReceiveResponse)
    backup = site.back_up("n1")
    site.publish(b"old")
    (old,) = site.call("Receive", receive, bus_pb2.ReceiveResponse).records
    site.restore_and_publish(backup, b"new")
    (refused,) = site.call("Settle", bus_pb2.SettleRequest(acks=[old.token]), bus_pb2.SettleResponse).refused
    assert refused.error.reason == "HISTORY_CHANGED"
    (new,) = site.call("Receive", receive, bus_pb2.ReceiveResponse).records
    assert new.record.value == b"new"
    assert not site.call("Settle", bus_pb2.SettleRequest(acks=[new.token]), bus_pb2.SettleResponse).refused


@pytest.mark.parametrize("ordering", ["key", "partition"])
def test_a_lease_in_the_backup_neither_holds_its_record_back_nor_costs_an_attempt(site, ordering):
    options = {"ack_timeout": 40, "retry": Retry(attempts=1), "dead_letter": "dead"}
    site.run(site.bus.create_topic("dead"))
    site.run(site.bus.create_group("g", GroupDefinition(topics=["t"], ordering=ordering, **options)))
    site.publish(b"held")
    assert len(site.run(site.bus.receive("g", wait=1))) == 1
    site.restore("n1", site.back_up("n1"))
    began = site.cluster.world.now
    got = site.run(site.client().receive("g", wait=50))
    assert [(each.record.value, each.record.attempt) for each in got] == [(b"held", 1)]
    assert site.cluster.world.now - began < 15


def test_a_broker_serves_only_calls_that_name_its_history_or_none(site):
    own = site.front.processes["n1"].bridge.progress.history.hex()
    request = bus_pb2.PublishRequest(topic="t", records=[{"value": b"x"}])
    with pytest.raises(grpc.aio.AioRpcError) as failure:
        site.call("Publish", request, bus_pb2.PublishResponse, [("holdfast-history", "ab" * 16)])
    error = from_rpc(failure.value, "n1")
    assert (error.reason, error.metadata) == ("HISTORY_CHANGED", {"history": own})
    for offset, metadata in enumerate(([("holdfast-history", own.upper())], ())):
        assert site.call("Publish", request, bus_pb2.PublishResponse, metadata).positions[0].offset == offset
