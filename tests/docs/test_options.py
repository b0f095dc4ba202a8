"""The reference describes every option of a handler."""

from __future__ import annotations

import re
from dataclasses import fields

from holdfast.client.handlers.definition.subscriber import Options, subscriber


def test_every_option_is_described() -> None:
    named = set(re.findall(r"^ +([a-z_]+): ", subscriber.__doc__, re.MULTILINE))
    assert {field.name for field in fields(Options)} - named == {"is_serial"}, "it follows from concurrency"
