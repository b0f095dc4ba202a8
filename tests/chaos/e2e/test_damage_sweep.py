"""The sweep of damage over a data directory ends only in repairs, refusals and stated limits."""

import re
import subprocess
import sys

import pytest


@pytest.mark.not_with_secure("its brokers are simulated, and have no certificates")
@pytest.mark.timeout(3600)
@pytest.mark.release(but=["sample"])
@pytest.mark.parametrize(
    "options",
    [["--places=12", "--ending=kill"], pytest.param([], marks=pytest.mark.longest)],
    ids=["sample", "all"],
)
def test_no_damage_goes_unnoticed(options):
    command = [sys.executable, "-m", "holdfast.chaos.damage", *options]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    assert int(re.search(r"(\d+) refused", done.stdout)[1]) >= 15
