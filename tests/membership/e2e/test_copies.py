"""Real brokers with certificates meet a copy of a disk, and move to new addresses."""

import shutil
from contextlib import AsyncExitStack

from msgspec.structs import replace

from holdfast.chaos.ports import free_ports
from holdfast.rpc.process.broker import Broker
from holdfast.rpc.settings import Member
from tests.support import secure
from tests.support.brokers import until_all_vote
from tests.support.waiting import eventually


def new_addresses(*node_ids):
    ports = free_ports(len(node_ids), run=4)
    return {
        node_id: Member(f"127.0.0.1:{port}", f"127.0.0.1:{port + 1}")
        for node_id, port in zip(node_ids, ports, strict=True)
    }


def moved(settings, addresses, **more):
    own = addresses[settings.node_id]
    members = settings.members | addresses
    return Broker(replace(settings, members=members, listen=own.client, peer_listen=own.peer, **more))


def logged(broker):
    return {member.node_id: member.peer for member in broker.engine.status().configuration.members}


async def test_a_copy_with_the_same_certificate_waits_until_its_original_is_gone(tmp_path, caplog):
    async with secure.three(tmp_path) as brokers, AsyncExitStack() as stack:
        await until_all_vote(brokers)
        n1, n2, n3 = brokers
        await n1.stop()
        shutil.copytree(n1.settings.data_path, tmp_path / "copy")
        original = await stack.enter_async_context(Broker(n1.settings))
        await until_all_vote([original, n2, n3])
        await eventually(lambda: all(peer.connected for peer in original.engine.status().peers))
        before, addresses = logged(n2), new_addresses("n1")
        async with moved(n1.settings, addresses, data_dir=str(tmp_path / "copy")):
            pass  # The copy has now started more often than the original.
        copy = await stack.enter_async_context(moved(n1.settings, addresses, data_dir=str(tmp_path / "copy")))

        refused = (("n1", addresses["n1"].peer),)
        await eventually(lambda: all(each.engine.status().refused_copies == refused for each in (n2, n3)))
        assert f"refused a link with n1: a new process of n1, at {addresses['n1'].peer}" in caplog.text
        assert not any(peer.connected for peer in copy.engine.status().peers)
        assert all(peer.connected for peer in original.engine.status().peers)
        assert logged(n2) == before

        await original.stop()
        await eventually(lambda: logged(copy) == before | {"n1": addresses["n1"].peer})
        await eventually(lambda: not n2.engine.status().refused_copies)


async def test_a_whole_cluster_moves(tmp_path):
    async with secure.three(tmp_path) as brokers:
        await until_all_vote(brokers)
    addresses = new_addresses("n1", "n2", "n3")
    async with AsyncExitStack() as stack:
        brokers = [await stack.enter_async_context(moved(each.settings, addresses)) for each in brokers]
        wanted = {node_id: member.peer for node_id, member in addresses.items()}
        await eventually(lambda: all(logged(each) == wanted for each in brokers))
        await until_all_vote(brokers)
