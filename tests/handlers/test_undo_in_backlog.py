"""A seek first stores the acks that the leader holds, so that its undo does not repeat their records."""

from dataclasses import replace
from unittest.mock import patch

import pytest

from holdfast.cluster.delivery.group.shared.context import Kind
from holdfast.cluster.results import Completed
from holdfast.errors import StorageFullError
from holdfast.rpc.runtime.group_host import GroupHost
from tests.support.sim_stage import OPTIONS

from .backlog_kit import CALL, Scene

#: In this time, a running call ends and its ack reaches the leader, unless the worker collects acks.
ON_ITS_WAY = 3 * CALL


def start_backlog(scene, seconds, **options):
    scene.start(**options)
    scene.publish(400, keys=40)
    scene.wait(seconds)


def seek_and_undo(scene, bus):
    """Skip the backlog, undo that, and return how long before the seek each repeated call had ended."""
    former, began = scene.run(scene.bus.group_position("g")), scene.now
    scene.run(bus.seek_group("g", to="latest", undo_id=7))
    scene.wait(1)
    before = list(scene.calls)
    assert 50 < len(before) < scene.published
    scene.run(bus.seek_group("g", to=replace(former, undo_id=7)))
    scene.finish()
    again = {it.value for it in scene.calls[len(before) :]}
    return [began - it.ended for it in before if it.value in again]


@pytest.mark.parametrize("seconds", [0.55, 0.75])
@pytest.mark.parametrize(("options", "collected"), [({"fair_by": "key"}, 0.0), ({}, 0.1)])
def test_an_undo_repeats_no_call_whose_ack_had_reached_the_leader(monkeypatch, options, collected, seconds):
    with Scene(monkeypatch) as scene:
        start_backlog(scene, seconds, **options)
        assert max(seek_and_undo(scene, scene.bus), default=0) <= collected + ON_ITS_WAY


@pytest.mark.parametrize("broker", range(3))
def test_a_seek_through_any_broker_keeps_the_acks(monkeypatch, broker):
    with Scene(monkeypatch, nodes=3) as scene:
        only = [scene.stage.front.endpoints[broker]]
        bus = scene.run(scene._process.client(OPTIONS, endpoints=only).__aenter__())
        start_backlog(scene, 0.75, fair_by="key")
        assert max(seek_and_undo(scene, bus), default=0) <= ON_ITS_WAY


@pytest.mark.parametrize("timeout", [0.5, 30])
def test_a_seek_succeeds_although_the_log_refuses_acks(monkeypatch, timeout):
    propose = GroupHost._propose

    def refuse_acks(host, framed, token):
        if token.kind is Kind.SETTLE:
            host._loop.call_soon(host._answered, token, Completed(token, None, StorageFullError("full"), 0))
        else:
            propose(host, framed, token)

    with patch.object(GroupHost, "_propose", refuse_acks), Scene(monkeypatch) as scene:
        start_backlog(scene, 0.3)
        began = scene.now
        group = scene.run(scene.bus.seek_group("g", to="latest", timeout=timeout))
        assert sum(it.floor for it in group.partitions) == scene.published
        assert 0.2 < scene.now - began < 1.1
