"""Marks the tests of the known faults that the manual lists. A cure makes them fail until the mark goes."""

import pytest

KNOWN_FAULT = pytest.mark.xfail(
    strict=True, raises=AssertionError, reason="a known fault: docs/reference/limits.md"
)
