"""Lines about single records and about refused publishes are bounded."""

import logging

import pytest

from holdfast.cluster.delivery.events import DeadRecord, RecordsDied
from holdfast.rpc.node.events import PublishShed
from holdfast.rpc.telemetry.overload_log import OverloadLog
from holdfast.rpc.telemetry.record_log import RecordLog


@pytest.fixture(autouse=True)
def _everything(caplog):
    caplog.set_level(logging.INFO, "holdfast")


def deaths(*offsets):
    return RecordsDied("g", len(offsets), "dead", tuple(DeadRecord(None, "t", 0, at, 1) for at in offsets))


def test_records_beyond_the_bound_are_counted(caplog):
    log = RecordLog(2)
    for now, offsets in ((0, range(5)), (1, [5]), (2, [6]), (60, [7])):
        log.hear(deaths(*offsets), now)
        log.look(now)
    assert [text.split()[0] for text in caplog.messages] == ["t[0]@0", "t[0]@1", "3", "t[0]@7", "2"]
    assert "raise log.records_per_minute (2)" in caplog.messages[-1]


def test_a_bound_of_zero_turns_the_lines_off(caplog):
    log = RecordLog(0)
    log.hear(deaths(0), 0)
    log.look(0)
    assert not caplog.messages


@pytest.mark.parametrize("cause", ["load", "quota", "backlog"])
def test_refusals_are_logged_at_their_start_each_minute_and_at_their_end(caplog, cause):
    log = OverloadLog()
    for now in range(300):
        if now < 70:
            log.hear(PublishShed("bulk", cause, f"at {now}"), now)
        log.look(now)
    assert [text.partition(".")[0] for text in caplog.messages] == [
        f"publishes are refused ({cause}): at 0",
        f"60 more publishes were refused ({cause}): at 60",
        f"9 more publishes were refused ({cause}): at 69",
        f"refusals of publishes ({cause}) have ended",
    ]
