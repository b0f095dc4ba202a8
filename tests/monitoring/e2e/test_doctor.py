"""`holdfast doctor` tells the truth about a cluster that is well, hurt or partly hidden."""

import asyncio
import json
from dataclasses import replace

import pytest

from holdfast import Client, GroupDefinition, Nack, Retry, connect
from holdfast.cli.commands.group import describe
from holdfast.client.calls.topic_requests import to_cluster_info
from holdfast.operations.checkup import check_up
from tests.support.brokers import three
from tests.support.secure_clients import secured
from tests.support.shell import command_line
from tests.support.steady_machine import steady_machine
from tests.support.waiting import eventually


@pytest.mark.not_with_secure("gives the command no certificate")
async def test_the_exit_status_follows_the_loss_of_brokers(tmp_path, monkeypatch):
    steady_machine(monkeypatch)
    async with three(tmp_path) as (brokers, _):
        status = (await connect(brokers[0].client_address).cluster_health()).info
        first, second, leader = sorted(brokers, key=lambda it: it.client_address == status.leader_address)
        shell = command_line(leader.client_address, tmp_path)

        async def doctor(*options, status):
            return (await asyncio.to_thread(shell, "doctor", *options, status=status)).stdout

        assert json.loads(await doctor("--json", status=0)) == {"status": "ok", "findings": []}
        await first.stop()
        assert f"does not answer\n  Start it again at {first.client_address}" in await doctor(status=3)
        await second.stop()
        await eventually(
            connect(leader.client_address).cluster_health, lambda it: not it.leader_id, interval=0.1
        )
        report = json.loads(await doctor("--json", "--timeout", "1s", status=1))
        titles = [finding["title"] for finding in report["findings"]]
        assert (report["status"], titles[0]) == ("error", "The cluster has no leader")
        assert sum("does not answer" in title for title in titles) == 2
        assert titles[-1] == "Not everything could be checked"


@pytest.mark.not_with_secure("has certificates of its own")
async def test_doctor_warns_a_caller_with_limited_grants_that_the_check_was_partial(tmp_path, monkeypatch):
    async def titles(bus):
        found = (await check_up(bus, limit=5, whole=True)).findings
        return [finding.title for finding in found if "certificate" not in finding.title]

    steady_machine(monkeypatch)
    async with secured(tmp_path) as cluster:
        await cluster.topics("orders", "dead")
        await cluster.admin.publish("orders", b"1")
        definition = GroupDefinition(topics=["orders"], dead_letter="dead", retry=Retry(attempts=1))
        (record,) = await cluster.admin.receive("billing", definition=definition, wait=10)
        await cluster.admin.settle(nacks=[Nack(record.token)])
        for bus in (cluster.admin, await cluster.as_("monitor", "consume *")):
            assert await titles(bus) == ["dead holds 1 dead letter"]
        halves = [(kind, [f"consume {kind}:*"]) for kind in ("topic", "group")]
        for name, grants in (("shop", ["publish orders"]), ("nobody", []), *halves):
            found = await titles(await cluster.as_(name, *grants))
            assert f"Only the topics and groups that {name} may see were checked" in found


async def test_leaders_and_followers_report_how_long_they_flush(tmp_path):
    async with three(tmp_path) as (brokers, _), connect(brokers[0].client_address) as bus:
        await bus.create_topic("orders")

        async def flushes():
            await bus.publish("orders", b"1")
            return [it.info and it.info.flush_seconds for it in (await bus.cluster_health()).brokers]

        await eventually(flushes, all)


@pytest.mark.not_with_secure("gives the command no certificate")
async def test_describing_a_group_begins_with_a_slow_leader(tmp_path, monkeypatch, capsys):
    def with_slow_leader(status):
        info = to_cluster_info(status)
        return replace(info, flush_seconds=0.25 if info.node_id == info.leader_id else 0.002)

    monkeypatch.setattr(f"{Client.cluster_health.__module__}.to_cluster_info", with_slow_leader)
    async with three(tmp_path) as (brokers, _), connect(brokers[0].client_address) as bus:
        await bus.create_topic("orders")
        await bus.create_group("ledger", GroupDefinition(topics=["orders"]))
        await asyncio.to_thread(describe, "ledger", endpoints=brokers[0].client_address, timeout=30)
        assert "has a slow disk" in capsys.readouterr().out.splitlines()[0]
        await asyncio.to_thread(
            describe, "ledger", endpoints=brokers[0].client_address, timeout=30, as_json=True
        )
        printed = capsys.readouterr()
        assert json.loads(printed.out)["name"] == "ledger"
        assert "holdfast cluster lead" in printed.err
