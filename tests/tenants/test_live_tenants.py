"""Tenants of a group under members that come and go, leaders that change, and clocks that jump."""

from __future__ import annotations

from itertools import pairwise

import pytest

from holdfast.v1 import bus_pb2
from tests.support.live_kit import Client, World, definition

KEY, NONE = bus_pb2.ORDERING_KEY, bus_pb2.ORDERING_NONE


def fair(**fields):
    return definition(ordering=NONE, fair_by="key", **fields)


def members(world, number, wanted, credits=100):
    return [Client(world, f"m{n}", definition=wanted, credits=credits) for n in range(number)]


def work(world, clients, seconds):
    """Each record is handled at once. When they were handed out, by key."""
    times = {}
    for _ in range(round(seconds * 100)):
        for client in clients:
            for place, handed in list(client.handed.items()):
                times.setdefault(handed.key, []).append(world.now)
                client.ack(place)
        world.advance(0.01)
    return times


def test_a_rate_is_kept_over_all_members_and_partitions():
    world = World({"t": 3})
    clients = members(world, 4, fair(tenant_rate=10))
    for partition in range(3):
        world.publish("t", partition, *[b"a", b"b"] * 50)
    times = work(world, clients, 5)
    assert {key: len(at) for key, at in times.items()} == pytest.approx({b"a": 50, b"b": 50}, abs=6)
    for at in times.values():
        assert all(later - earlier > 0.08 for earlier, later in pairwise(at))


def test_a_rate_outlives_all_members():
    world = World({"t": 1})
    world.publish("t", 0, *[b"a"] * 10)
    seen = 0
    for _ in range(15):
        (client,) = members(world, 1, fair(tenant_rate=1, tenant_rate_seconds=10), credits=5)
        work(world, [client], 1)
        client.disconnect(orderly=True)
        del world.clients[client.member]
        world.advance(0)
        seen += len(client.seen)
    assert seen == 2
    world.advance(30)
    assert not world.leader.groups  # and is forgotten then


def test_a_concurrency_is_kept_over_all_members_and_partitions():
    world = World({"t": 3})
    clients = members(world, 4, fair(tenant_concurrency=3))
    for partition in range(3):
        world.publish("t", partition, *[b"a"] * 20, b"b")
    world.run()
    for _ in range(60):
        held = [
            (client, place) for client in clients for place, it in client.handed.items() if it.key == b"a"
        ]
        assert len(held) == 3
        held[0][0].ack(held[0][1])
        world.run()
        if sum(len(client.seen) for client in clients) == 63:
            break
    assert sum(len(client.seen) for client in clients) == 63


def test_a_new_leader_keeps_the_limits_of_members_that_return():
    world = World({"t": 1})
    clients = members(world, 2, fair(tenant_concurrency=3, tenant_rate=10))
    world.publish("t", 0, *[b"a"] * 100)
    work(world, clients, 1)
    world.advance(1)
    before = {place for client in clients for place in client.handed}
    assert len(before) == 3
    world.lead()
    for client in clients:
        client.connect(client.handed)
    world.advance(1)
    assert {place for client in clients for place in client.handed} == before


def test_a_new_leader_begins_rates_anew():
    world = World({"t": 1})
    clients = members(world, 2, fair(tenant_rate=1, tenant_rate_seconds=100))
    world.publish("t", 0, *[b"a"] * 100)
    work(world, clients, 1)
    world.lead()
    for client in clients:
        client.connect(client.handed)
    work(world, clients, 50)
    assert sum(len(client.seen) for client in clients) == 2  # one more than its rate allows


def test_a_clock_that_jumps():
    world = World({"t": 1})
    (client,) = members(world, 1, fair(tenant_rate=1))
    world.publish("t", 0, *[b"a"] * 100)
    work(world, [client], 3)
    seen = len(client.seen)
    world.now += 1_000_000
    world.advance(0)
    assert len(client.seen) <= seen + 1  # nothing was saved up
    world.now -= 500_000
    work(world, [client], 3)
    assert len(client.seen) > seen + 2


def test_a_tenant_is_found_while_all_members_are_busy():
    world = World({"t": 1})
    (client,) = members(world, 1, fair(), credits=1)
    for _ in range(50):
        world.publish("t", 0, *[b"a"] * 1_000)
    world.publish("t", 0, b"b")
    world.advance(1)  # it works on the first record
    assert client.seen == [("t", 0, 0)]
    client.ack(("t", 0, 0))
    world.leader.credit(client.session, 2)
    world.run()
    assert ("t", 0, 50_000) in client.seen


def test_a_group_gets_tenants_while_it_works():
    world = World({"t": 1})
    clients = members(world, 2, definition(ordering=KEY), credits=2)
    world.publish("t", 0, *[b"a%d" % n for n in range(8)], *[b"b"] * 8)
    world.advance(0.1)
    before = [set(client.handed) for client in clients]
    world.define(ordering=KEY, fair_by="key", tenant_concurrency=1)
    world.advance(0.1)
    for client in clients:
        assert client.error is not None
        client.connect(client.handed)
    world.advance(0.1)
    assert [set(client.handed) & kept for client, kept in zip(clients, before, strict=True)] == before
    seen = [place for client in clients for place in client.seen]
    assert len(seen) == len(set(seen)) == 8


def test_limits_change_while_it_works():
    world = World({"t": 1})
    (client,) = members(world, 1, fair(tenant_concurrency=1))
    world.publish("t", 0, *[b"a"] * 8)
    world.run()
    assert len(client.handed) == 1
    world.define(ordering=NONE, fair_by="key", tenant_concurrency=4)
    world.run()
    assert client.error is None
    assert len(client.handed) == 4
