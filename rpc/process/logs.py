"""Log output of a broker process: for people, or one JSON object a line."""

from __future__ import annotations

import logging
import os
import sys
from typing import TextIO

from holdfast.rpc.settings import Log
from holdfast.text.log_format import JsonFormatter, TextFormatter

_PRIORITIES = {"CRITICAL": 2, "ERROR": 3, "WARNING": 4, "INFO": 6, "DEBUG": 7}


def _is_worth_logging(record: logging.LogRecord) -> bool:
    """Filter out the error that gRPC logs, with a traceback, when a client disconnects."""
    return not str(record.msg).startswith("ExecuteBatchError raised in core")


class _GoneReader(logging.Filter):
    """Drops gRPC's traceback of a message that could not be sent any more.

    A client that leaves in the middle of a stream is no error; gRPC logs it as one, from outside of any
    code that could catch it.
    """

    def filter(self, record: logging.LogRecord) -> bool:
        kind = record.exc_info[0] if record.exc_info else None
        return kind is None or kind.__name__ != "ExecuteBatchError"


_GONE_READER = _GoneReader()


def quiet_grpc() -> None:
    """Once or often; of embedded brokers too, so that their host's log stays readable."""
    logging.getLogger("grpc._cython.cygrpc").addFilter(_GONE_READER)


class _JournalHandler(logging.StreamHandler[TextIO]):
    """Begins each line with its syslog priority, which systemd's journal reads and removes."""

    def format(self, record: logging.LogRecord) -> str:
        prefix = f"<{_PRIORITIES.get(record.levelname, 6)}>"
        return prefix + super().format(record).replace("\n", f"\n{prefix}")


def _goes_to_journal() -> bool:
    if not sys.stderr:
        return False
    # Check that JOURNAL_STREAM names this stderr, because a process with redirected output inherits it too.
    stream = os.fstat(2)
    return os.environ.get("JOURNAL_STREAM") == f"{stream.st_dev}:{stream.st_ino}"


def configure(log: Log, node_id: str) -> None:
    """Send everything to standard error; replaces what was configured before."""
    handler = _JournalHandler(sys.stderr) if _goes_to_journal() else logging.StreamHandler(sys.stderr)
    if log.format == "json":
        handler.setFormatter(JsonFormatter(node_id))
    else:
        handler.setFormatter(TextFormatter())
    root = logging.getLogger()
    root.handlers[:] = [handler]
    root.setLevel(logging.INFO)
    logging.getLogger("holdfast").setLevel(log.level.upper())
    logging.getLogger("grpc._cython.cygrpc").addFilter(_is_worth_logging)
