"""Runs a module of this checkout's fleet, also if ``holdfast`` is imported from the tree of a release.

Usage: ``python -P launcher.py MODULE PLAN``. A release lacks the fleet, or has an older one.
"""

import runpy
import sys
from pathlib import Path

from holdfast import chaos

if __name__ == "__main__":
    checkout = Path(__file__).resolve().parents[2]
    chaos.__path__.insert(0, str(checkout / "chaos"))
    sys.path.append(str(checkout))  # The clients of other systems are in its folder `benchmarks`.
    runpy.run_module(sys.argv[1], run_name="__main__")
