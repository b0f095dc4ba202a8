"""``cluster status --wait`` bears with brokers that are slow, or that do not know the caller yet."""

from types import SimpleNamespace as Stub
from unittest.mock import AsyncMock, Mock

import pytest

from holdfast.cli.actions import cluster_waiting
from holdfast.cli.actions.cluster_waiting import add_when_up, wait_until_ready
from holdfast.errors import FailedPreconditionError, UnauthenticatedError, UnavailableError

READY = Stub(brokers=[Stub(node_id="n1", unready="")])


async def test_a_short_wait_does_not_take_a_slow_broker_for_an_absent_one():
    async def answer_in_a_second(readiness, timeout):
        if timeout < 1:
            raise UnavailableError("no broker answers")
        return READY

    assert await wait_until_ready(Stub(cluster_health=answer_in_a_second), 0.1, quiet=True) == (READY, "")


async def test_a_refusal_ends_the_wait_only_at_its_timeout(monkeypatch, capsys):
    monkeypatch.setattr(cluster_waiting, "_PAUSE_S", 0)
    refusal = UnauthenticatedError("unknown token")
    bus = Stub(cluster_health=AsyncMock(side_effect=[refusal, READY, refusal]))
    assert await wait_until_ready(bus, 60, quiet=False) == (READY, "")
    assert "waiting: unknown token" in capsys.readouterr().err
    with pytest.raises(UnauthenticatedError):
        await wait_until_ready(bus, 0, quiet=True)


def test_adding_waits_only_for_a_broker_that_does_not_answer(capsys):
    starting = FailedPreconditionError("no broker answers", metadata={"unanswered": "n4:7450"})
    add = Mock(side_effect=[starting, starting, None, starting, FailedPreconditionError("it has data")])
    add_when_up(add, 60)
    assert add.call_count == 3
    assert "waiting: no broker answers at n4:7450" in capsys.readouterr().err
    with pytest.raises(FailedPreconditionError, match="no broker answers"):
        add_when_up(add, 0)
    with pytest.raises(FailedPreconditionError, match="it has data"):
        add_when_up(add, 60)
