"""Checks that the passes of mypy for other systems can fail."""

import subprocess
import sys

from .kit import ROOT


def test_a_name_that_macos_lacks_fails_the_check(tmp_path):
    (tmp_path / "flush.py").write_text("import os\n\ndef flush():\n    os.fdatasync(1)\n")
    mypy = f"{sys.executable} -m mypy --platform darwin --cache-dir {ROOT}/.mypy_cache/test"
    command = [ROOT / "scripts/check-platform.sh", mypy, "."]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
    assert done.returncode == 1
    assert 'flush.py:4: error: Module has no attribute "fdatasync"' in done.stdout
