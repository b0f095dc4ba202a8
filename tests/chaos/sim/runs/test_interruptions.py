"""Each operation of several log entries is safe when its leader or its caller dies between two of them."""

import pytest

from holdfast.chaos.sim.plans.plan import Plan
from holdfast.chaos.sim.sabotage import NONE
from holdfast.chaos.sim.scenarios.interruptions import BLOWS, Interruptions
from holdfast.chaos.sim.scenarios.long_operations import OPERATIONS

#: These operations have only one entry, unless a planted bug splits them.
SINGLE = {"seek-forward", "seek-back", "delete-group", "create-at-position"}


@pytest.mark.release(but=[f"{name}-both" for name in OPERATIONS])
@pytest.mark.parametrize(("name", "blow"), [(name, blow) for name in OPERATIONS for blow in BLOWS])
def test_an_operation_is_interrupted_between_two_entries_without_harm(name, blow):
    run = Interruptions(Plan(2, 3, 1, 0, (), scenario="interruptions"), NONE)
    try:
        run.play([(name, blow, 1)])
    finally:
        run.front.close()
    assert run.violations == []
    assert name in {*run.split, *SINGLE}


def test_the_expiry_of_earlier_states_does_not_draw_the_blow_before_the_rewind():
    run = Interruptions(Plan(97000009, 3, 7, 0, (), scenario="interruptions"), NONE)
    try:
        run.execute()
    finally:
        run.front.close()
    assert run.violations == []
    assert "drop-saved" in run.split
