"""The leader's job for routes, over a replica that changes while the job loads its routes."""

from __future__ import annotations

from contextlib import nullcontext
from types import SimpleNamespace as Stub
from unittest.mock import AsyncMock

from holdfast.cluster.routing.router import MAX_STEP_BYTES, Router
from holdfast.conditions.pacer import Pacer
from holdfast.records import DEFAULT_LIMITS
from holdfast.rpc.features.routes.job import Routing
from holdfast.rpc.node.watches import Watches
from tests.support.routing_kit import Routed, record, set_route


async def test_a_source_that_is_created_during_a_load_keeps_its_place_in_the_order(monkeypatch):
    bus = Routed("in.old", "out")
    bus.do(set_route("r", "in.*", to="out"))
    bridge = Stub(
        progress=Stub(term=1, topics_index=bus.index, visible_index=bus.index),
        wait_applied=AsyncMock(),
        watch=Watches().open,
    )
    node = Stub(
        bridge=bridge,
        store=Stub(read=lambda: nullcontext(bus.w)),
        clock=Stub(monotonic=lambda: 0.0, wall_us=lambda: 0),
        limits=Stub(max_request_bytes=MAX_STEP_BYTES),
        copy_limits=DEFAULT_LIMITS,
        delivery=Stub(commit_delay=0),
        events=None,
        pacer=Pacer(),
        schemas=Stub(get=lambda *_: None),
    )
    stock = Router.load

    def load_while_the_engine_applies(router, *arguments):
        keys = stock(router, *arguments)
        monkeypatch.setattr(Router, "load", stock)
        bus.topic("in.new")
        created_at = bus.index
        bus.publish("in.new", record(b"first", b"k"))
        bus.publish("in.old", record(b"second", b"k"))
        bridge.progress = Stub(term=1, topics_index=created_at, visible_index=bus.index)
        return keys

    async def propose(_, step):
        bus.do(step.framed)
        return 0.0

    monkeypatch.setattr(Router, "load", load_while_the_engine_applies)
    monkeypatch.setattr(Routing, "_propose", propose)
    job = Routing(node)
    for _ in range(2):
        await job.run_once()
    assert bus.values("out") == [b"first", b"second"]
