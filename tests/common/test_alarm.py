"""One timer for many waits."""

import asyncio
from unittest.mock import Mock

from holdfast.common.alarm import Alarm


def test_a_timer_is_replaced_only_by_a_sooner_one(monkeypatch) -> None:
    loop, event = Mock(), asyncio.Event()
    monkeypatch.setattr(asyncio, "get_running_loop", lambda: loop)
    alarm = Alarm(event.set)
    for at in (5.0, 6.0, 4.0):
        alarm.ring_by(at)
    loop.call_at.call_args.args[1]()
    assert event.is_set()
    alarm.ring_by(7.0)
    alarm.cancel()
    assert [call.args[0] for call in loop.call_at.call_args_list] == [5.0, 4.0, 7.0]
    assert loop.call_at.return_value.cancel.call_count == 2
