"""Builds the site into ``build/manual``. `make docs` runs this module."""

import sys
from pathlib import Path

from scripts.manual.pages import ManualError
from scripts.manual.site import build

ROOT = Path(__file__).resolve().parents[2]

try:
    site = build(ROOT, ROOT / "build" / "manual")
except ManualError as error:
    sys.exit(f"the manual was not built: {error}")
print(f"open {(site / 'index.html').as_uri()}")
