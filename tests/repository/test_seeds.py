"""Random inputs are the same for everybody unless a seed is given, and each failure names its seed."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[2]
TESTS = """
import threading
import pytest
from hypothesis import given, strategies as st

def test_examples():
    drawn = []
    given(st.integers())(lambda number: drawn.append(number))()
    print("drawn:", drawn)

@pytest.mark.timeout(0.2)
def test_hangs():
    for seed in (11, 12):
        if seed == 12:
            threading.Event().wait()
"""


def run(folder, seed):
    """Return the examples that a run draws, and all that it prints."""
    plugins = ["-p", "_hypothesis_pytestplugin", "-p", "pytest_timeout", "-p", "tests.support.seeds"]
    command = [sys.executable, "-m", "pytest", "--disable-plugin-autoload", *plugins, "-qs", folder]
    environment = os.environ | {"HOLDFAST_SIM_SEED": seed}
    output = subprocess.run(
        command, cwd=ROOT, env=environment, capture_output=True, text=True, check=False
    ).stdout
    return next(line for line in output.splitlines() if line.startswith("drawn:")), output


@pytest.mark.release
def test_only_the_seed_changes_the_examples_and_a_time_out_names_it(tmp_path):
    (tmp_path / "pytest.ini").touch()
    (tmp_path / "test_a.py").write_text(TESTS)
    fixed, _ = run(tmp_path, "")
    seeded, output = run(tmp_path, "77")
    assert "random inputs: HOLDFAST_SIM_SEED=77\ntest_hangs: seed 12" in output
    assert run(tmp_path, "77")[0] == seeded != fixed

    # Hypothesis would draw these constants of an imported module.
    (tmp_path / "conftest.py").write_text("import numbers_of_ours")
    (tmp_path / "numbers_of_ours.py").write_text(f"NUMBERS = {list(range(7000, 7500))}")
    assert run(tmp_path, "")[0] == fixed
