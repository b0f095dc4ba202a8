"""The log names the records that a group never gets, without a flood of lines."""

from __future__ import annotations

import logging

from holdfast.cluster.delivery.events import CopiesSkipped, RecordsLost
from holdfast.rpc.telemetry.loss_log import LossLog


def test_the_first_loss_is_logged_at_once_and_later_ones_together(caplog):
    log = LossLog()
    for second in range(3):
        log.hear(RecordsLost("billing", "orders", 0, 10 * second, 10 * second + 6, 5), second)
        log.look(second)
    log.hear(RecordsLost("_dead/dead", "dead", 0, 0, 1, 1), 3)
    for now in (60, 200):
        log.look(now)
    assert [line.partition(";")[0] for line in caplog.messages] == [
        "retention removed 5 records of orders (partition 0, offsets 0 to 5) "
        "that group billing had not handled",
        "retention removed 1 dead letter of dead (partition 0, offsets 0 to 0) "
        "that nobody had redriven or discarded",
        "retention removed 10 more records of orders that group billing had not handled",
    ]
    assert {record.levelno for record in caplog.records} == {logging.WARNING}


def test_lines_about_skipped_copies_are_bounded(caplog):
    log = LossLog()
    with caplog.at_level(logging.INFO, "holdfast"):
        for offset in range(1000):
            log.hear(CopiesSkipped("billing", "orders", 1, (offset,)), 0)
    assert len(caplog.messages) == 60
    assert "orders[1]@0" in caplog.messages[0]
