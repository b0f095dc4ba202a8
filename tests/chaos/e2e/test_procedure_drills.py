"""The drills that follow a procedure of the manual, in their short forms."""

import re

import pytest

from holdfast.chaos import postgres
from holdfast.chaos.drills import procedure
from holdfast.chaos.drills.__main__ import main
from holdfast.errors import DeadlineExceededError

pytestmark = pytest.mark.timeout(600)


@pytest.mark.release
def test_the_tables_of_the_example_end_equal(tmp_path, capsys, monkeypatch):
    if postgres.find() is None:
        pytest.skip(postgres.MISSING)
    monkeypatch.setenv("DRILL_ROUNDS", "1")
    assert main(["parcels", "--report-dir", str(tmp_path)]) == 0
    assert re.search(
        r" rolled_back=41 events=[1-9]\d+ keys=\d+ different=0 kills=13$", capsys.readouterr().out
    )


@pytest.mark.release
def test_groups_and_publishers_move_under_load(tmp_path):
    assert main(["repartition", "--report-dir", str(tmp_path)]) == 0


async def test_a_count_that_stops_falling_is_a_stall(monkeypatch):
    async def left():
        return 7

    monkeypatch.setattr(procedure, "STALL_SECONDS", 0.0)
    with pytest.raises(DeadlineExceededError, match="the lag: 7 left"):
        await procedure.until_none_left("the lag", left)
