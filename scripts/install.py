"""Installs packages with the versions of constraints.txt into the environment of the Python that runs it.

uv needs much less time than pip, but ignores pip's configuration, in which a company names its mirror. This
script therefore passes pip's settings on to uv. pip installs the packages if one of its settings has no
translation, or if uv is missing or fails.

Usage: .venv/bin/python scripts/install.py ARGUMENT...    (arguments that pip and uv both accept)
"""

import ast
import os
import subprocess
import sys
from pathlib import Path

_VARIABLES = {"index-url": "UV_DEFAULT_INDEX", "find-links": "UV_FIND_LINKS", "cert": "SSL_CERT_FILE"}
#: These settings change neither which packages pip installs, nor where it gets them.
_IRRELEVANT = {
    "break-system-packages",
    "cache-dir",
    "config-file",
    "default-timeout",
    "disable-pip-version-check",
    "no-cache-dir",
    "no-input",
    "progress-bar",
    "quiet",
    "require-virtualenv",
    "retries",
    "root-user-action",
    "timeout",
}
_PINS = ("--constraint", "constraints.txt", "--build-constraint", "constraints.txt")
_PIP = (sys.executable, "-m", "pip")


def variables_for_uv(pip_settings: str) -> dict[str, str] | None:
    """Translate the output of ``pip config list``. Return None if only pip can follow these settings."""
    variables: dict[str, str] = {}
    for line in pip_settings.splitlines():
        key, _, quoted = line.partition("=")
        section, _, name = key.rpartition(".")
        if section not in ("global", "install", ":env:") or name in _IRRELEVANT:
            continue
        if name not in _VARIABLES:
            return None
        value = ast.literal_eval(quoted)
        if name == "find-links":
            value = ",".join(value.split())
        # If a setting has two values, the output does not tell which file takes precedence.
        if variables.setdefault(_VARIABLES[name], value) != value:
            return None
    return variables


def _install_with_uv(arguments: list[str]) -> bool:
    """Try uv, and tell whether it has installed the packages."""
    uv = Path(sys.executable).with_name("uv")
    if not uv.exists():
        return False
    # A pip that is configured to be quiet would list nothing, not even its mirror.
    loud = os.environ | {"PIP_QUIET": "0"}
    settings = subprocess.check_output([*_PIP, "config", "list"], env=loud, text=True)
    if (variables := variables_for_uv(settings)) is None:
        return False
    command = [str(uv), "pip", "install", "--no-config", "--system-certs", "--python", sys.executable]
    return subprocess.call([*command, *_PINS, *arguments], env=os.environ | variables) == 0


def main(arguments: list[str]) -> int:
    """Install the packages, and leave it to Python to compile the few modules that get imported."""
    if _install_with_uv(arguments):
        return 0
    options = ("--disable-pip-version-check", "--no-input", "--no-compile")
    return subprocess.call([*_PIP, "install", *options, *_PINS, *arguments])


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
