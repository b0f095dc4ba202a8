"""The limit of open files, and what is kept for the broker itself."""

from __future__ import annotations

import logging
import os
import resource
from collections.abc import Iterator

import pytest

from holdfast.rpc.node import descriptors


@pytest.fixture(autouse=True)
def _limits() -> Iterator[None]:
    before = resource.getrlimit(resource.RLIMIT_NOFILE)
    yield
    resource.setrlimit(resource.RLIMIT_NOFILE, before)


def test_the_soft_limit_is_raised_to_the_hard_one() -> None:
    hard = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (500, hard))
    descriptors.raise_limit()
    assert descriptors.limit() == (65_536 if hard == resource.RLIM_INFINITY else min(hard, 65_536))


def test_clients_leave_room_for_the_broker() -> None:
    hard = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (500, hard))
    assert descriptors.most_connections() == 500 - descriptors.RESERVE
    assert 3 * descriptors.most_connections(3) <= 500 - descriptors.RESERVE


def test_a_full_descriptor_table_is_logged_once(caplog: pytest.LogCaptureFixture) -> None:
    hard = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    own = descriptors.in_use()
    resource.setrlimit(resource.RLIMIT_NOFILE, (own + 2 * descriptors.RESERVE + 50, hard))
    watch = descriptors.Watch()
    watch.look()
    assert not caplog.records
    more = [os.open(os.devnull, os.O_RDONLY) for _ in range(descriptors.RESERVE + 55)]
    try:
        watch.look()
        watch.look()
    finally:
        for each in more:
            os.close(each)
    assert [record.levelno for record in caplog.records] == [logging.WARNING]
    watch.look()
    assert len(caplog.records) == 1
