"""Rewrites the ``:name`` parameters of statements into the style that a driver needs."""

from __future__ import annotations

import re


def for_psycopg(text: str, *, binary: bool = False) -> str:
    """Rewrite parameters from ``:name`` to psycopg's ``%(name)s``, or to the binary ``%(name)b``."""
    return re.sub(r":(\w+)", r"%(\1)b" if binary else r"%(\1)s", text)
