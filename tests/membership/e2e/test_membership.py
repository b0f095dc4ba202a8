"""Brokers that are added to a running cluster, and removed from it, through its services."""

from __future__ import annotations

import asyncio
from pathlib import Path

import pytest

import holdfast
from holdfast.chaos.ports import free_ports
from holdfast.cli.commands import cluster_changes
from holdfast.cluster.levels import LATEST
from holdfast.errors import (
    BrokerExistsError,
    FailedPreconditionError,
    RemovedError,
    UnknownBrokerError,
)
from tests.support.fleet import PATIENCE, fleet, until, voters
from tests.support.waiting import eventually


async def test_one_broker_becomes_three_and_two_again(tmp_path: Path) -> None:
    async with fleet(tmp_path) as brokers:
        await brokers.start("n1")
        assert brokers.brokers["n1"].peer_address is None
        async with holdfast.connect(brokers.brokers["n1"].client_address, timeout=PATIENCE) as bus:
            await until(bus, lambda status: status.level == LATEST)
            await bus.create_topic("t")
            for number in range(10):
                await bus.publish("t", b"%d" % number)

            for node_id in ("n0", "n2"):  # one that dials the first, and one that is dialled
                await brokers.start(node_id, join=True)
                await bus.add_broker(node_id, **brokers.addresses[node_id])
            await until(bus, lambda status: voters(status) == {"n0", "n1", "n2"})
            assert brokers.brokers["n1"].peer_address == brokers.addresses["n1"]["peer"]
            await bus.publish("t", b"10")

            with pytest.raises(BrokerExistsError):
                await bus.add_broker("n2", **brokers.addresses["n2"])
            with pytest.raises(UnknownBrokerError, match="it has n0, n1, n2"):
                await bus.remove_broker("n9")

            await bus.transfer_leadership("n2")
            await until(bus, lambda status: status.node_id == "n2")
            await bus.remove_broker("n1")
            await until(bus, lambda status: voters(status) == {"n0", "n2"})
            await bus.publish("t", b"11")
            found = [record.value async for record in bus.replay("t", linearizable=True)]
            assert found == [b"%d" % number for number in range(12)]
            async with asyncio.timeout(PATIENCE):
                await eventually(lambda: brokers.brokers["n1"].failed is not None, interval=0.05)
            assert isinstance(brokers.brokers["n1"].failed, RemovedError)


@pytest.mark.release
async def test_brokers_that_cannot_be_added(tmp_path: Path) -> None:
    async with fleet(tmp_path) as brokers:
        await brokers.start("n1")
        await brokers.start("n2")  # a cluster of its own
        await brokers.start("n3", cluster_id="another", join=True)
        async with holdfast.connect(brokers.brokers["n1"].client_address, timeout=PATIENCE) as bus:
            await until(bus, lambda status: status.level == LATEST)
            (unused,) = free_ports(1)
            for node_id, addresses, why in (
                ("n2", brokers.addresses["n2"], "belongs to a separate cluster"),
                ("n3", brokers.addresses["n3"], "is of cluster 'another'"),
                ("n4", brokers.addresses["n3"], "is n3, not n4"),
                ("n5", {"client": f"127.0.0.1:{unused}", "peer": "127.0.0.1:1"}, "no broker answers"),
            ):
                with pytest.raises(FailedPreconditionError, match=why) as refused:
                    await bus.add_broker(node_id, **addresses)
                assert ("unanswered" in refused.value.metadata) == (node_id == "n5")
            with pytest.raises(FailedPreconditionError, match="the only broker that votes"):
                await bus.remove_broker("n1")
            assert voters(await bus.status()) == {"n1"}


@pytest.mark.not_with_secure("the commands are given no context")
async def test_commands_check_first_can_be_repeated_and_report_unfinished_work(tmp_path, capsys, monkeypatch):
    async with fleet(tmp_path) as brokers:
        endpoint = (await brokers.start("n1")).client_address
        await brokers.start("n9")  # a cluster of its own
        for node_id in ("n2", "n3", "n4"):
            await brokers.start(node_id, join=True)
        at = {node: f"{node}={each['client']}/{each['peer']}" for node, each in brokers.addresses.items()}

        async def run(command, *arguments):
            await asyncio.to_thread(command, *arguments, endpoints=endpoint)
            return capsys.readouterr().err

        def members():
            return brokers.brokers["n1"].topology.node_ids

        with pytest.raises(FailedPreconditionError, match="n9 belongs to a separate cluster"):
            await run(cluster_changes.add, [at["n2"], at["n9"]])
        assert members() == ("n1",)
        await run(cluster_changes.add, [at["n2"], at["n3"]])
        assert "n3 is a member already" in await run(cluster_changes.add, [at["n2"], at["n3"]])

        with pytest.raises(UnknownBrokerError, match="no member 'n33'"):
            await run(cluster_changes.replace, "n33", at["n4"])
        await run(cluster_changes.replace, "n3", at["n4"])
        assert "in the place of n3 already" in await run(cluster_changes.replace, "n3", at["n4"])

        with pytest.raises(UnknownBrokerError, match="no member 'n44'"):
            await run(cluster_changes.remove, ["n2", "n44"])
        assert "n2" in members()

        remove_broker = holdfast.SyncClient.remove_broker

        def ctrl_c_before_n4(bus, node_id):
            if node_id == "n4":
                raise KeyboardInterrupt
            remove_broker(bus, node_id)

        def interrupted(*arguments, **options):
            with pytest.raises(KeyboardInterrupt):
                cluster_changes.remove(*arguments, **options)

        with monkeypatch.context() as patched:
            patched.setattr(holdfast.SyncClient, "remove_broker", ctrl_c_before_n4)
            said = await run(interrupted, ["n2", "n4"])
        assert "n4 is still a member" in said
        assert "the loss of either stops the cluster" in said
        assert "n2 was removed already" in await run(cluster_changes.remove, ["n2", "n4"])
        assert members() == ("n1",)


@pytest.mark.quick
@pytest.mark.not_with_secure("the command is given no context")
async def test_a_broker_without_auto_found_waits_for_the_command(tmp_path, capsys):
    async with fleet(tmp_path) as brokers:
        broker = await brokers.start("n1", auto_found=False)
        assert broker.engine.status().waits_for_founding
        for said in ("the cluster is founded", "the cluster was founded before"):
            await asyncio.to_thread(cluster_changes.found, endpoints=broker.client_address)
            assert said in capsys.readouterr().out
        assert broker.engine.status().level.level == LATEST
