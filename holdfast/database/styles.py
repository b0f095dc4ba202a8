"""Rewrites the ``:name`` parameters of statements into the style that a driver needs."""

from __future__ import annotations

import re


def for_psycopg(text: str) -> str:
    """Rewrite parameters from ``:name`` to psycopg's ``%(name)s``."""
    return re.sub(r":(\w+)", r"%(\1)s", text)
