"""A worker prints each line of the log once, whichever loggers the program has configured."""

import logging
import sys

import pytest

from holdfast.integrations.running.logs import configure_logging


@pytest.mark.parametrize("kind", ["prints", "has a higher level", "filters", "discards"])
def test_a_line_is_printed_once(monkeypatch, capsys, kind):
    own = logging.NullHandler() if kind == "discards" else logging.StreamHandler(sys.stderr)
    own.setLevel(logging.ERROR if kind == "has a higher level" else logging.INFO)
    own.addFilter(lambda _: kind != "filters")
    with monkeypatch.context() as patch:
        patch.setattr(logging.getLogger("shop"), "handlers", [own])
        patch.setattr(logging.root, "handlers", [])
        patch.setattr(logging.root, "level", logging.root.level)
        patch.setattr(logging, "captureWarnings", lambda capture: None)
        configure_logging("warning", as_json=False)
        logging.getLogger("shop.handlers").warning("no postage")
    assert capsys.readouterr().err.count("no postage") == 1
