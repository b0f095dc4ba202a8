"""Many members of one client leave their groups a few at a time."""

import asyncio

import holdfast
from holdfast.client.consuming.group_stream import GroupStream
from holdfast.client.model.events import Assigned
from tests.support.brokers import single


async def test_idle_members_leave_in_turn_and_send_no_pause(tmp_path, monkeypatch):
    kinds, leaving, at_once = [], [], []
    send = GroupStream._send

    async def watched(member, call, request):
        kinds.append(request.WhichOneof("kind"))
        if request.HasField("leave"):
            leaving.append(member)
            at_once.append(sum(not each._runner.done() for each in leaving))
        await send(member, call, request)

    monkeypatch.setattr(GroupStream, "_send", watched)
    async with single(tmp_path) as (broker, _), holdfast.connect(broker.client_address) as bus:
        for number in range(12):
            events = asyncio.Queue()
            bus.subscribe("t", f"g{number}", on_event=events.put_nowait)
            while not isinstance(await events.get(), Assigned):
                pass
    assert (kinds.count("leave"), kinds.count("pause"), max(at_once)) == (12, 0, 4)
