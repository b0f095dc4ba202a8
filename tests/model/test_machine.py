"""Runs the state machine with fixed seeds. tests/DESIGN.md says how to run more of them."""

import os

import pytest
from hypothesis import Phase, seed, settings
from hypothesis.stateful import run_state_machine_as_test

from .machine import Shop

FIRST, _, LAST = os.environ.get("HOLDFAST_MODEL_SEEDS", "1-2").partition("-")
#: Shrinking takes minutes, so it runs only on request.
SHRINK = "HOLDFAST_MODEL_SHRINK" in os.environ


@pytest.mark.timeout(0 if SHRINK else 300)
@pytest.mark.parametrize("number", range(int(FIRST), int(LAST or FIRST) + 1))
def test_readers_and_statuses_agree_with_the_model(number):
    @seed(number)
    class SeededShop(Shop):
        pass

    phases = [Phase.generate, Phase.shrink] if SHRINK else [Phase.generate]
    limits = settings(max_examples=25, stateful_step_count=25, phases=phases, report_multiple_bugs=False)
    run_state_machine_as_test(SeededShop, settings=limits)
