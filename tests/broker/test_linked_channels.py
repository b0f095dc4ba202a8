"""A follower reaches a leader whose name still stands for its former address."""

from types import SimpleNamespace
from unittest.mock import Mock

import grpc
import pytest

from holdfast.cluster.configuration import Configuration, Member
from holdfast.common.members import Address
from holdfast.rpc.forwarding import broker_channels, linked_channels
from holdfast.rpc.forwarding.broker_channels import SecureChannels
from holdfast.rpc.forwarding.leader_channel import LeaderChannel
from holdfast.rpc.forwarding.linked_channels import LinkedChannels
from holdfast.rpc.node.certificates import Certificates
from holdfast.rpc.process.broker import Broker
from holdfast.rpc.settings import Tls, make
from holdfast.v1 import cluster_pb2, cluster_pb2_grpc
from tests.support import secure
from tests.support.waiting import eventually

#: Nobody listens at this host, which stands for the leader's name.
STALE = "127.0.0.2"


@pytest.fixture(params=["plain", "tls"])
async def leader(request, tmp_path, monkeypatch):
    monkeypatch.setattr(linked_channels, "_ANSWER_S", 30)
    files, channels = {}, None
    if request.param != "plain":
        # Without the leader's name, its certificate must list its host.
        name, listed = ("n1", []) if request.param == "tls" else (None, [request.param])
        files = secure.tls(tmp_path / "n1", secure.AUTHORITY.issue_broker("n1", listed)) | {"only": True}
        own = Tls(**secure.tls(tmp_path / "n2", secure.AUTHORITY.issue_broker("n2")))
        channels = SecureChannels(Certificates(own, "n2"), lambda _: name, only=True)
    async with Broker(make(node_id="n1", listen="127.0.0.1:0", data_dir=tmp_path / "d", tls=files)) as broker:
        await eventually(lambda: broker.bridge.progress.history)
        address = f"{STALE}:{Address.parse(broker.client_address).port}"
        hosts = {}

        def follow(node_id="n1", peer=f"{STALE}:1", history=broker.bridge.progress.history):
            members = Configuration((Member(node_id, address, peer),), history=history)
            return LeaderChannel(LinkedChannels(channels, SimpleNamespace(configuration=members), hosts.get))

        async def answers(channel):
            stub = cluster_pb2_grpc.ClusterStub(await channel.to(address))
            try:
                return (await stub.GetStatus(cluster_pb2.GetStatusRequest(), timeout=30)).node_id == "n1"
            except grpc.aio.AioRpcError:
                return False

        yield SimpleNamespace(address=address, hosts=hosts, follow=follow, answers=answers)


async def test_calls_go_to_the_address_of_the_link_as_soon_as_there_is_one(leader):
    channel = leader.follow()
    assert not await leader.answers(channel)
    leader.hosts["n1"] = "127.0.0.1"
    assert await leader.answers(channel)
    assert await channel.to(leader.address) is await channel.to(leader.address)
    await channel.close()


@pytest.mark.parametrize(("leader", "accepted"), [(STALE, True), ("127.0.0.1", False)], indirect=["leader"])
async def test_a_certificate_must_list_the_leaders_host_and_not_the_address_of_the_link(leader, accepted):
    leader.hosts["n1"] = "127.0.0.1"
    channel = leader.follow()
    assert await leader.answers(channel) == accepted
    await channel.close()


async def test_the_address_of_a_link_is_not_used_for_another_broker_history_or_network(leader):
    leader.hosts.update(n1="127.0.0.1", n3="127.0.0.1")
    for differs in ({"node_id": "n3"}, {"history": b"another"}, {"peer": "127.0.0.3:1"}):
        channel = leader.follow(**differs)
        assert not await leader.answers(channel), differs
        await channel.close()


@pytest.mark.parametrize(
    ("with_tls", "dialled"),
    [({"name", "link"}, "tls link"), ({"name"}, "tls name"), ({"link"}, "tls link"), (set(), "plain link")],
)
async def test_the_address_of_a_link_never_weakens_the_channel(tmp_path, monkeypatch, with_tls, dialled):
    async def accepts(address):
        return address.host in with_tls

    def recorder(kind):
        return lambda address, *_, **__: Mock(dialled=f"{kind} {Address.parse(address).host}")

    monkeypatch.setattr(broker_channels, "_accepts", accepts)
    monkeypatch.setattr(grpc.aio, "secure_channel", recorder("tls"))
    monkeypatch.setattr(grpc.aio, "insecure_channel", recorder("plain"))
    own = Tls(**secure.tls(tmp_path, secure.AUTHORITY.issue_broker("n2")))
    channels = SecureChannels(Certificates(own, "n2"), lambda _: "n1")
    assert (await channels("name:7450", "link:7450")).dialled == dialled
