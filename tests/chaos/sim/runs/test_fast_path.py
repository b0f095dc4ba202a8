"""Quiet handlers take the fast path, and the simulator fails if they never do."""

from __future__ import annotations

from pathlib import Path

import pytest

from holdfast.chaos.sim.__main__ import main
from holdfast.chaos.sim.plans.plan import Plan
from holdfast.chaos.sim.plans.planfile import to_line
from holdfast.chaos.sim.run import run
from holdfast.cluster.delivery.group.send.sending import Sending
from holdfast.cluster.levels import LATEST
from holdfast.rpc.services.consume.member_session import MemberSession


def quiet_plan(seed: int) -> Plan:
    return Plan(seed, nodes=1, settings=1, storm=3.0, faults=(), guests=("quiet",), level=LATEST)


@pytest.mark.parametrize("seed", [2, 3, 6], ids=["key", "none", "partition"])
def test_quiet_handlers_take_the_fast_path(seed: int) -> None:
    outcome = run(quiet_plan(seed))
    assert outcome.violations == ()
    assert outcome.fast_deliveries > 0


def test_an_error_that_only_ends_a_stream_fails_the_run(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(MemberSession, "push", lambda *_: 1 / 0)
    assert "ZeroDivisionError" in str(run(quiet_plan(2)).violations)


@pytest.mark.release
def test_the_command_fails_if_quiet_handlers_never_take_the_fast_path(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    plans = tmp_path / "plans.txt"
    plans.write_text("\n".join(to_line(quiet_plan(seed)) for seed in range(1, 6)))
    assert main(["--plan", str(plans)]) == 0
    monkeypatch.setattr(Sending, "can_take_fast_path", False)
    assert main(["--plan", str(plans)]) == 1
    assert "5 runs never got a record by the fast path" in capsys.readouterr().out
