"""What clients and operators get from real brokers if the state of one differs, and if none does."""

import asyncio

import grpc
import pytest

from holdfast import connect, connect_sync
from holdfast.chaos.processes import LocalCluster
from holdfast.client.calls import backup_taking
from holdfast.cluster.raft import repair
from holdfast.errors import FailedPreconditionError, UnavailableError
from holdfast.storage import journal, topics
from holdfast.storage.identity import open_existing
from holdfast.v1 import bus_pb2
from tests.support.brokers import error_of, leader_first, three
from tests.support.console import serve
from tests.support.divergence import PATIENT, skip_topic_id, stop_and_compare, store_maps, wait_for_hashes
from tests.support.shell import command_line
from tests.support.waiting import eventually, eventually_sync

EAST = PATIENT | {"HOLDFAST_SITE": "east"}
REFUSAL = "differs from that of a majority of the voters"
WARNING = "differed from that of a majority of the voters"


def add(shell, *brokers):
    shell("cluster", "add", *(f"{it.node_id}={it.client_address}/{it.peer_address}" for it in brokers))


def last_index(stopped):
    with open_existing(stopped.data_dir) as (store, _, _), store.read() as reader:
        return journal.read_meta(reader).last_index


def apply_wrongly(broker):
    """Give a running broker a bug, which writes one more row for each entry."""
    machine = broker.engine.core.machine
    apply_op = machine._apply_op

    def with_bug(context, *rest):
        topics.take_id(context.w)
        return apply_op(context, *rest)

    machine._apply_op = with_bug


@pytest.mark.not_with_secure("the console of this test has no certificate")
async def test_a_needed_voter_ends_its_streams_and_refuses_clients(tmp_path, monkeypatch):
    raft = {"election_timeout_min_ms": 1000, "election_timeout_max_ms": 2000}
    async with three(tmp_path, raft=raft, zone="a") as (brokers, clients):
        await asyncio.gather(*(each.wait_level() for each in brokers))
        order = await leader_first(clients)
        (leader, odd, other), plain = (brokers[n] for n in order), clients[order[1]]
        name = odd.settings.node_id
        async with connect(odd.client_address) as bus, connect(odd.client_address, discover=False) as alone:
            await bus.publish("t", b"first", key="ada")
            following = bus.replay("t", follow=True)
            stream = plain.bus.Replay(bus_pb2.ReplayRequest(topic="t", follow=True), timeout=60)
            assert (await anext(following)).value == b"first"
            await stream.read()

            # The third voter is needed for the verdict, and fails before the diverged one has exited.
            with monkeypatch.context() as patch:
                patch.setattr(repair, "is_spared", lambda *_, **__: False)
                apply_wrongly(odd)
                await clients[order[0]].create_topic("payments")
                with pytest.raises(grpc.aio.AioRpcError, match=REFUSAL):
                    await eventually(stream.read, lambda message: message is grpc.aio.EOF)
                await other.stop()
                await eventually(lambda: name not in odd.engine.core.leader_spared)

            for call in (plain.replay, plain.create_topic, lambda: plain.publish(b"refused")):
                with pytest.raises(grpc.aio.AioRpcError, match=REFUSAL) as refused:
                    await call()
                assert error_of(refused.value)[0] == "UNAVAILABLE"
                assert "stop this broker" not in refused.value.details()
            with monkeypatch.context() as patch:
                patch.setattr(backup_taking, "_PATIENCE_S", 0)
                with pytest.raises(UnavailableError, match=REFUSAL):
                    await alone.backup(tmp_path / "refused")

            # The diverged voter still completes the majority, and clients turn to the leader.
            await bus.publish("t", b"second")
            assert (await anext(following)).value == b"second"
            await following.aclose()
            assert (await bus.backup(tmp_path / "backup")).index > odd.engine.status().applied_index
            assert name in (await bus.erase("t", ["ada"])).unconfirmed_brokers
            with pytest.raises(FailedPreconditionError, match="has diverged"):
                await bus.transfer_leadership(name)

        async with connect(odd.client_address, discover=False, zone="a") as near:
            assert await near._connected.near.find() is None

        shell = command_line(odd.client_address, tmp_path)
        status = await asyncio.to_thread(shell, "cluster", "status")
        (row,) = (line for line in status.stdout.splitlines() if line.startswith(name))
        assert ("diverged" in row, "full" in row) == (True, False)
        doctor = await asyncio.to_thread(shell, "doctor", status=1)
        assert f"The state of broker {name} differs" in doctor.stdout
        assert "cannot store records" not in doctor.stdout
        async with serve(odd.client_address) as http:
            assert "diverged" in (await http.get("/cluster")).text
        assert (odd.failed, leader.failed) == (None, None)


def test_recovery_and_promotion_warn_of_a_diverged_directory(tmp_path):
    with LocalCluster(tmp_path, settings=EAST) as cluster, connect_sync(cluster.endpoints) as bus:
        shell = command_line(",".join(cluster.endpoints), tmp_path)
        add(shell, standby := cluster.start_waiting(site="west"))
        bus.create_topic("orders")
        bus.publish("orders", b"kept")
        wait_for_hashes(bus)
        leader = cluster.brokers[cluster.wait_leader()]
        voter = next(each for each in cluster.brokers.values() if each is not leader)
        for broker in (voter, standby):
            skip_topic_id(broker)
        bus.create_topic("payments")
        eventually_sync(lambda: not voter.running and not standby.running)
        assert "move its data directory aside" in voter.log_tail()
        assert "restart it" not in voter.log_tail()
        assert ["Traceback" in each.log_path.read_text() for each in (voter, standby)] == [False, False]
        status = shell("cluster", "status").stdout
        assert f"then refill {voter.node_id}." in status
        assert f"then refill {standby.node_id}." in status
        cluster.kill_all()

    assert WARNING not in shell("recover", str(leader.data_dir), status=2).stderr
    for broker, options in ((voter, []), (standby, ["--promote"])):
        assert WARNING in shell("recover", str(broker.data_dir), *options, "--yes").stderr
    voter.env.pop("HOLDFAST_MEMBERS")
    try:
        for broker in (voter, standby):
            broker.start()
            with connect_sync(broker.endpoint, connect_timeout=60, timeout=60) as bus:
                assert [record.value for record in bus.replay("orders", linearizable=True)] == [b"kept"]
            broker.kill()
    finally:
        cluster.kill_all()


def grow(cluster, first, tmp_path):
    """Start a broker as a cluster of its own, add two new ones, and return all three."""
    first.env.pop("HOLDFAST_MEMBERS", None)
    first.start()
    new = [cluster.start_waiting(site=first.env["HOLDFAST_SITE"]) for _ in range(2)]
    cluster.wait_answering(first)
    add(command_line(first.endpoint, tmp_path), *new)
    return [first, *new]


def test_hashes_stay_equal_through_a_restore_full_copies_and_a_vacuum(tmp_path):
    with LocalCluster(tmp_path, size=1, settings=EAST) as cluster:
        first = cluster.brokers["n1"]
        shell = command_line(first.endpoint, tmp_path)
        store_maps([first], "before")
        shell("backup", "take", "backup", "--full")
        first.kill()
        first.data_dir.rename(tmp_path / "lost")
        shell("restore", "backup", "--data-dir", str(first.data_dir), "--yes")
        brokers = grow(cluster, first, tmp_path)
        assert "snapshot" in brokers[1].log_path.read_text()
        store_maps(brokers, "restored")
        brokers[1].stop()
        shell("vacuum", "--data-dir", str(brokers[1].data_dir))
        brokers[1].start()
        store_maps(brokers, "vacuumed")
        stop_and_compare(brokers)


@pytest.mark.release
@pytest.mark.timeout(300)
@pytest.mark.parametrize("has_diverged", [False, True])
def test_hashes_stay_equal_after_a_recovery(tmp_path, has_diverged):
    with LocalCluster(tmp_path, settings=EAST) as cluster:
        survivor = cluster.brokers["n2"]
        store_maps(cluster.brokers.values(), "before")
        if has_diverged:
            skip_topic_id(survivor)
            with connect_sync(cluster.endpoints, timeout=60) as bus:
                bus.create_topic("payments")
            eventually_sync(lambda: not survivor.running)
        for broker in cluster.brokers.values():
            broker.kill()
        survivor.log_path.unlink()
        command_line(survivor.endpoint, tmp_path)("recover", str(survivor.data_dir), "--yes")
        brokers = grow(cluster, survivor, tmp_path)
        store_maps(brokers, "after")
        stop_and_compare(brokers)


@pytest.mark.release
@pytest.mark.timeout(300)
def test_hashes_stay_equal_through_a_switch_and_a_promotion(tmp_path):
    with LocalCluster(tmp_path, size=1, settings=EAST) as cluster:
        east, west = cluster.brokers["n1"], [cluster.start_waiting(site="west") for _ in range(3)]
        shell = command_line(east.endpoint, tmp_path)
        add(shell, *west)
        store_maps([east], "first")
        shell("cluster", "switch", "west", "--yes")
        store_maps(west, "switched")
        shell("cluster", "switch", "east", "--yes")
        store_maps([east], "back")
        stop_and_compare([*west, east])

        # The leader may write between two stops, and a promotion fences a standby that has committed more.
        promoted = max(west, key=last_index)
        command_line(promoted.endpoint, tmp_path)("recover", str(promoted.data_dir), "--promote", "--yes")
        for broker in west:
            broker.start()
        store_maps([promoted], "promoted")
        stop_and_compare(west)
