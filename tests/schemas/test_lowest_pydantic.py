"""The laws also hold under the lowest version of pydantic that the manual names."""

import os
import subprocess
import sys
from pathlib import Path

import pytest


@pytest.mark.release
def test_the_laws_hold_under_the_lowest_pydantic(tmp_path):
    install = ["pip", "install", "-q", "--no-deps", "--no-compile", "--target", tmp_path]
    subprocess.run([sys.executable, "-m", *install, "pydantic==2.14.0", "pydantic_core==2.50.0"], check=True)
    files = [Path(__file__).with_name(name) for name in ("test_laws.py", "test_deploys.py")]
    environment = {"HOLDFAST_LAW_EXAMPLES": "15", **os.environ, "PYTHONPATH": str(tmp_path)}
    subprocess.run([sys.executable, "-m", "pytest", "-q", "-m", "", *files], env=environment, check=True)
