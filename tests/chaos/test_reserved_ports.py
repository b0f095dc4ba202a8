"""Tests and drills that run side by side never get the same port."""

import subprocess
import sys

import pytest

from holdfast.chaos.ports import free_ports
from holdfast.errors import InternalError


def test_a_port_is_not_given_away_while_nobody_listens_on_it():
    (first,) = free_ports(1, run=4)
    taken = range(first, first + 4)
    with pytest.raises(InternalError, match="no 1 free ports"):
        free_ports(1, among=taken)
    program = f"from holdfast.chaos.ports import free_ports; free_ports(1, among={taken})"
    other = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=False)
    assert "no 1 free ports" in other.stderr
