"""The drill ``delivery``, small: real brokers, members and kills."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from holdfast.chaos.drills.__main__ import main

pytestmark = pytest.mark.timeout(240)

_LINE = (
    r"drill delivery: acked=\d+ lost=0 duplicated=0 unknown=\d+ recovery_ms=\d+ groups=4 fed=\d{3,} "
    r"handled=\d{4,} redelivered=\d+ lost_at_most_once=\d+ nacked=\d+ parked=\d+ released=\d+ "
    r"slow=\d+ extended=\d+ refused=\d+ dead=\d+ redriven=\d+ outbox=\d+ lags_compared=\d+ "
    r"early=0 overlapped=0 out_of_order=0 kills=\d+ freezes=\d+ leaves=\d+"
)


def test_members_of_every_kind_keep_the_guarantees(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("DRILL_SECONDS", "10")
    assert main(["delivery", "--report-dir", str(tmp_path)]) == 0
    (line,) = capsys.readouterr().out.splitlines()
    assert re.fullmatch(_LINE, line), line
