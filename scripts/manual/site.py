"""Gives Zensical the pages, the navigation and the assets, and runs it."""

from __future__ import annotations

import json
import shutil
import subprocess
import sys
from pathlib import Path

from scripts.manual.navigation import navigation
from scripts.manual.pages import ManualError, Pages

_HERE = Path(__file__).resolve().parent
_MODULES = _HERE / "node_modules"
_ASSETS = {
    "logo.svg": _HERE.parents[1] / "holdfast/web/static/logo.svg",
    "manual.css": _HERE / "manual.css",
    "mermaid.js": _MODULES / "@mermaid-js/tiny/dist/mermaid.tiny.js",
    "mermaid-license.txt": _MODULES / "@mermaid-js/tiny/LICENSE",
    "mermaid-notices.txt": _MODULES / "@mermaid-js/tiny/THIRD_PARTY_NOTICES",
    "iframe-worker.js": _MODULES / "iframe-worker/shim/index.js",
    "iframe-worker-license.txt": _MODULES / "iframe-worker/LICENSE",
}


def build(root: Path, folder: Path) -> Path:
    """Build the manual of the repository ``root``, and return the folder of the site.

    Args:
        folder: holds the site and the generator's input. Its former contents are deleted.

    Raises:
        ManualError: a link is broken, or npm is missing or has failed.
    """
    _fetch_scripts()
    if folder.exists():
        shutil.rmtree(folder)
    pages = folder / "pages"
    Pages(root, pages).write()
    (pages / "assets").mkdir()
    for name, source in _ASSETS.items():
        shutil.copyfile(source, pages / "assets" / name)
    config = folder / "zensical.yml"
    config.write_text(f"{(_HERE / config.name).read_text()}nav: {json.dumps(navigation(pages))}\n")
    _run("Zensical", [sys.executable, "-m", "zensical", "build", "--strict", "-f", config.name], folder)
    return folder / "site"


def _fetch_scripts() -> None:
    installed, wanted = _MODULES / ".package-lock.json", _HERE / "package-lock.json"
    if installed.exists() and installed.stat().st_mtime >= wanted.stat().st_mtime:
        return
    if shutil.which("npm") is None:
        raise ManualError("install npm, which fetches the site's scripts (Debian, Ubuntu: apt install npm)")
    _run("npm", ["npm", "ci", "--ignore-scripts"], _HERE)


def _run(name: str, command: list[str], folder: Path) -> None:
    done = subprocess.run(command, cwd=folder, capture_output=True, text=True, check=False)
    if done.returncode:
        raise ManualError(f"{name} failed:\n{done.stdout}{done.stderr}")
