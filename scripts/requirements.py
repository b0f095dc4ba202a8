"""Prints what the image installs: the project's dependencies and those of all extras for users.

Usage: python requirements.py pyproject.toml
"""

import sys
import tomllib
from pathlib import Path

_FOR_DEVELOPERS = ("dev", "slow-tests", "bench")

project = tomllib.loads(Path(sys.argv[1]).read_text())["project"]
print(*project["dependencies"], sep="\n")
for extra, requirements in project["optional-dependencies"].items():
    if extra not in _FOR_DEVELOPERS:
        print(*requirements, sep="\n")
