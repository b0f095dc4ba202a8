"""Formats the log lines of brokers and workers: for people, or as JSON."""

from __future__ import annotations

import json
import logging
from datetime import UTC, datetime
from textwrap import indent
from typing import Any

from holdfast.text.plain_text import plain

_STANDARD = frozenset(vars(logging.makeLogRecord({}))) | {"message", "asctime", "taskName"}


class JsonFormatter(logging.Formatter):
    """Formats a log record as JSON: time, level, logger, message, node, and the fields of ``extra``."""

    def __init__(self, node_id: str | None = None) -> None:
        super().__init__()
        self._node = {} if node_id is None else {"node": node_id}

    def format(self, record: logging.LogRecord) -> str:
        line: dict[str, object] = {
            "time": datetime.fromtimestamp(record.created, UTC).isoformat(timespec="milliseconds"),
            "level": record.levelname.lower(),
            "logger": record.name,
            **self._node,
            "message": record.getMessage(),
        }
        line.update((key, value) for key, value in vars(record).items() if key not in _STANDARD)
        if record.exc_info:
            line["exception"] = self.formatException(record.exc_info)
        # `json.dumps` escapes all control characters except DEL.
        return json.dumps(line, default=str).replace("\x7f", "\\u007f")


class TextFormatter(logging.Formatter):
    """Formats a log record as text. A message cannot forge further lines, or control a terminal."""

    def __init__(self) -> None:
        super().__init__("%(asctime)s %(levelname)-7s %(name)s: %(message)s")

    def formatMessage(self, record: logging.LogRecord) -> str:
        record.message = plain(record.message)
        line = super().formatMessage(record)
        stack = getattr(record, "stack", "")
        return f"{line}\n{_indented(stack)}" if stack else line

    def formatException(self, ei: Any) -> str:
        return _indented(super().formatException(ei))


def _indented(traceback: str) -> str:
    """Indent a traceback, so that a line break in an exception's message cannot begin an entry of the log."""
    return indent(plain(traceback, keep="\n"), "  ")
