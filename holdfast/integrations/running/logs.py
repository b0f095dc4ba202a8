"""Sets up the log of a command that starts a worker, around what the program configures itself."""

from __future__ import annotations

import logging
import sys

from holdfast.text.log_format import JsonFormatter, TextFormatter


def log_handler(*, as_json: bool) -> logging.Handler:
    """Return a handler that writes to standard error, in the worker's own format."""
    handler = logging.StreamHandler()
    handler.setFormatter(JsonFormatter() if as_json else TextFormatter())
    return handler


def configure_logging(level: str, *, as_json: bool) -> None:
    """Log to standard error, unless the program has configured logging."""
    handler = log_handler(as_json=as_json)
    handler.addFilter(_is_unprinted)
    logging.basicConfig(level=level.upper(), handlers=[handler])
    logging.captureWarnings(capture=True)
    enable_loggers()


def enable_loggers() -> None:
    """Enable Holdfast's loggers, which ``dictConfig`` and ``fileConfig`` disable by default. Levels stay."""
    for name, logger in logging.root.manager.loggerDict.copy().items():
        if name.partition(".")[0] == "holdfast" and isinstance(logger, logging.Logger):
            logger.disabled = False


def _is_unprinted(record: logging.LogRecord) -> bool:
    """Tell whether no handler below the root logger has printed a record to standard output or error."""
    source = logging.getLogger(record.name)
    while source.parent is not None:
        for handler in source.handlers:
            prints = isinstance(handler, logging.StreamHandler) and handler.stream in (sys.stdout, sys.stderr)
            if prints and record.levelno >= handler.level and handler.filter(record):
                return False
        source = source.parent
    return True
