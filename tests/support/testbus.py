"""Fixtures of the tests that use a whole client in a TestBus."""

from __future__ import annotations

import pytest

import holdfast
from holdfast.testing import TestBus


@pytest.fixture
def client():
    return holdfast.connect("broker.invalid:7450")


@pytest.fixture
async def test(client):
    async with TestBus(client) as test:
        yield test
