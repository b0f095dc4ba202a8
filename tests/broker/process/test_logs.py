"""What a broker's log holds, and what it does not."""

from __future__ import annotations

import json
import logging
import sys

import pytest
from grpc._cython import cygrpc

from holdfast.common.log_limit import LogLimit
from holdfast.rpc.process.logs import quiet_grpc
from holdfast.text.log_format import JsonFormatter, TextFormatter


def test_a_reader_that_leaves_is_no_traceback(caplog: pytest.LogCaptureFixture) -> None:
    quiet_grpc()
    quiet_grpc()
    logger = logging.getLogger("grpc._cython.cygrpc")
    for error in (cygrpc.ExecuteBatchError('Failed "execute_batch"'), RuntimeError("a fault of a handler")):
        try:
            raise error
        except Exception:
            logger.exception("%s", type(error).__name__)
    logger.error("said by gRPC")
    assert [record.message for record in caplog.records] == ["RuntimeError", "said by gRPC"]


def test_json_lines_hold_extra_facts_and_exceptions() -> None:
    try:
        raise ValueError("bad")
    except ValueError:
        record = logging.LogRecord(
            "holdfast.x", logging.ERROR, __file__, 1, "went %s", ("wrong",), sys.exc_info()
        )
    record.topic = "orders"
    line = json.loads(JsonFormatter("n7").format(record))
    assert (line["level"], line["logger"], line["node"]) == ("error", "holdfast.x", "n7")
    assert (line["message"], line["topic"]) == ("went wrong", "orders")
    assert "ValueError: bad" in line["exception"]


def test_text_of_others_cannot_write_lines_of_its_own() -> None:
    try:
        raise ValueError("bad\x1b[2J\n2026-01-01 ERROR forged")
    except ValueError:
        text = "n2 refuses a link: %s"
        why = ("no\n2026-01-01 ERROR\x7f",)
        record = logging.LogRecord("holdfast.x", logging.ERROR, __file__, 1, text, why, sys.exc_info())
    lines = TextFormatter().format(record).splitlines()
    assert lines[0].endswith("ERROR   holdfast.x: n2 refuses a link: no\\n2026-01-01 ERROR\\x7f")
    assert lines[1] == "  Traceback (most recent call last):"
    assert lines[-2:] == ["  ValueError: bad\\x1b[2J", "  2026-01-01 ERROR forged"]
    line = JsonFormatter("n1").format(record)
    assert line.isprintable()
    assert json.loads(line)["message"] == "n2 refuses a link: no\n2026-01-01 ERROR\x7f"


def test_a_pace_lets_a_few_lines_a_minute_pass() -> None:
    limit = LogLimit(3)
    assert [now for now in range(130) if limit.allows(now)] == [0, 1, 2, 60, 61, 62, 120, 121, 122]
    assert limit.spent(130)
    assert not limit.spent(180)
