"""Brokers with the manual's addresses form a cluster over IPv6, and `0.0.0.0` stays closed to it."""

import asyncio
import re
import socket
from contextlib import AsyncExitStack

import pytest
import yaml

import holdfast
from holdfast.chaos.ports import free_ports
from holdfast.common.http_server import text_server
from holdfast.common.members import Address
from holdfast.rpc.peer import sockets
from holdfast.rpc.process.broker import Broker
from holdfast.rpc.settings import make
from tests.docs.guide import blocks

from .pods import BY_NAME

[EXPORTS] = blocks("operate/deploy.md", "IPv6", "sh")
VARIABLES = dict(re.findall(r"export (\w+)='(.*)'", EXPORTS))


@pytest.fixture
def ipv6():
    try:
        socket.create_server(("::1", 0), family=socket.AF_INET6).close()
    except OSError:
        pytest.skip("the machine has no IPv6")


def accepts_ipv6(port):
    with socket.socket(socket.AF_INET6) as probe:
        return probe.connect_ex(("::1", port)) == 0


def address(variable, port):
    return f"{VARIABLES[variable].rpartition(':')[0]}:{port}"


@pytest.mark.usefixtures("ipv6")
async def test_brokers_form_a_cluster_over_ipv6(tmp_path):
    *ports, metrics = free_ports(3, run=4)
    telemetry = {"enabled": True, "prometheus": address("HOLDFAST_TELEMETRY_PROMETHEUS", metrics)}
    async with AsyncExitStack() as stack:
        brokers = []
        for port in ports:
            settings = make(
                node_id=f"n{port}",
                members=",".join(f"n{each}=[::1]:{each}/{each + 1}" for each in ports),
                listen=address("HOLDFAST_LISTEN", port),
                peer_listen=address("HOLDFAST_PEER_LISTEN", port + 1),
                insecure=True,
                data_dir=tmp_path / str(port),
                telemetry={} if brokers else telemetry,
            )
            brokers.append(await stack.enter_async_context(Broker(settings)))
        await asyncio.gather(*[broker.wait_ready() for broker in brokers])
        async with holdfast.connect(f"[::1]:{ports[0]}") as bus:
            await bus.create_topic("t")
            await bus.publish("t", b"x")
            assert [record.value async for record in bus.replay("t")] == [b"x"]
        assert accepts_ipv6(metrics)


@pytest.mark.usefixtures("ipv6")
def test_the_wildcard_of_ipv4_opens_no_port_of_peers_or_metrics_to_ipv6():
    peers, metrics = free_ports(2)
    with sockets.listen("0.0.0.0", peers), text_server(Address("0.0.0.0", metrics), lambda _: (200, b"")):
        assert not accepts_ipv6(peers)
        assert not accepts_ipv6(metrics)


def test_the_overlay_has_the_same_variables_and_replaces_the_address_of_the_console():
    env, [entry] = map(yaml.safe_load, blocks("operate/kubernetes.md", "An IPv6-only cluster", "yaml"))
    assert {each["name"]: each["value"] for each in env} == VARIABLES
    [patch] = yaml.safe_load(entry["patch"])
    found = BY_NAME[entry["target"]["kind"], entry["target"]["name"]]
    for step in patch["path"].split("/")[1:]:
        found = found[int(step) if step.isdigit() else step]
    assert found.replace("0.0.0.0", "[::]") == patch["value"]
