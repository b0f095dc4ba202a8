"""Runs a real nginx for a test."""

from __future__ import annotations

import shutil
import subprocess
from contextlib import contextmanager

import pytest

needs_nginx = pytest.mark.skipif(
    shutil.which("nginx") is None, reason="nginx is missing: scripts/nginx.sh fetches it"
)


@contextmanager
def running_nginx(folder, settings):
    """Run nginx with these settings in its `http` block, and with its files in a folder."""
    kinds = ("client_body", "proxy", "fastcgi", "uwsgi", "scgi")
    temporary = " ".join(f"{kind}_temp_path {folder}/temporary;" for kind in kinds)
    (folder / "nginx.conf").write_text(
        f"daemon off; master_process off; pid {folder}/nginx.pid; events {{}}\n"
        f"http {{ access_log {folder}/access.log; {temporary}\n{settings}}}"
    )
    with subprocess.Popen(["nginx", "-e", folder / "error.log", "-c", folder / "nginx.conf"]) as process:
        try:
            yield process
        finally:
            process.kill()
