"""Pages that are followed from top to bottom: their commands start, change and end brokers of their own."""

from __future__ import annotations

import os
import random
import re
import subprocess
import sys
from pathlib import Path

import pytest

from holdfast.chaos import postgres
from holdfast.chaos.ports import is_free
from holdfast.contexts.file import ContextFile
from holdfast.contexts.target import Target

ROOT = Path(__file__).resolve().parents[2]
PAGES = (
    "start/quickstart.md",
    "start/first-service.md",
    "start/django.md",
    "../tests/docs/upgrade-walk.md",
    "operate/brokers.md",
    "operate/snapshots.md",
    "operate/security.md",
    "operate/standby.md",
    "operate/archive.md",
)

#: A block after `<!-- walk -->` is typed into the one shell of its page; the block after `<!-- prints -->` is
#: what that prints. Numbers and the width of columns may differ, and `…` stands for the rest of a line.
#: A block after `<!-- save: NAME -->` is saved as that file.
_BLOCK = re.compile(r"^<!-- (walk|prints|save: \S+) -->\n```\w*\n(.*?)^```$", re.MULTILINE | re.DOTALL)
_PORT = re.compile(r"\b74\d\d\b")
_END = "-- end of block"
#: These lines depend on timing: progress, the shell's note on a killed process, and the note of `recover`
#: on entries that may be uncommitted.
_BESIDES = re.compile(
    r"^(\w+ catches up|\w+: line \d+: +\d+ Killed .*|the last \d+ of its entries may never .*)\n",
    re.MULTILINE,
)

#: Stands for `holdfast` in the page's shell: `up` has to start brokers on the test's ports.
_HOLDFAST = """#!/usr/bin/env bash
if [ "$1" = up ]; then
  {command} up --port {port} | grep -v '^export HOLDFAST_ENDPOINTS'
else
  exec {command} "$@"
fi
"""


class Shell:
    """A reader's shell in a folder of its own, where the ports of the page (7450 to 7499) are others."""

    def __init__(self, folder: Path, bin_dir: Path, *, has_programs: bool) -> None:
        self._shift = _free_range() - 7450
        port = 7450 + self._shift
        stand_in = bin_dir / "holdfast"
        stand_in.write_text(_HOLDFAST.format(command=Path(sys.executable).with_name("holdfast"), port=port))
        stand_in.chmod(0o755)
        inherited = {name: value for name, value in os.environ.items() if not name.startswith("HOLDFAST_")}
        here = ",".join(f"127.0.0.1:{port + more}" for more in (0, 10, 20))
        environment = {
            "PATH": os.pathsep.join((str(bin_dir), str(Path(sys.executable).parent), inherited["PATH"])),
            "XDG_CONFIG_HOME": str(bin_dir / "config"),
            # For pages that take something from the history, as in a clone.
            "GIT_DIR": _git("rev-parse", "--absolute-git-dir"),
        }
        # Commands look for brokers at the test's ports, until the page names others.
        with ContextFile.of(environment).change() as contexts:
            contexts.add("page", Target(endpoints=here))
            contexts.current = "page"
        if has_programs:  # Programs ignore the selected context.
            environment["HOLDFAST_ENDPOINTS"] = here
        self._bash = subprocess.Popen(
            ["bash"],
            cwd=folder,
            env=inherited | environment,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
        )

    def type(self, code: str) -> str:
        """Run a block; what it printed, with the ports of the page."""
        assert self._bash.stdin is not None
        assert self._bash.stdout is not None
        code = _PORT.sub(lambda port: str(int(port[0]) + self._shift), code)
        self._bash.stdin.write(f"{code}\necho '{_END}'\n")
        self._bash.stdin.flush()
        printed = []
        for line in self._bash.stdout:
            if line.startswith(_END):
                return re.sub(r"\d{4,}", self._back, "".join(printed))
            printed.append(line)
        raise AssertionError(f"the shell has ended\n{''.join(printed)}")

    def _back(self, number: re.Match[str]) -> str:
        port = int(number[0]) - self._shift
        return str(port) if _PORT.fullmatch(str(port)) else number[0]

    def close(self) -> None:
        """End what a page has left running, and the shell."""
        with self._bash:  # closes its input, and waits for it
            self.type("holdfast down; kill $(jobs -p); wait")


def _free_range() -> int:
    """The first of 50 ports that nobody listens on."""
    starts = range(15_000, 32_000, 50)
    for start in random.SystemRandom().sample(starts, len(starts)):
        if all(is_free(port) for port in range(start, start + 50)):
            return start
    raise AssertionError("no 50 free ports in a row")


def _git(*arguments: str) -> str:
    return subprocess.run(
        ["git", *arguments], cwd=ROOT, capture_output=True, text=True, check=True
    ).stdout.strip()


def _pattern(expected: str) -> re.Pattern[str]:
    """What may be printed for a block: other numbers, other widths, anything for `…`."""
    lines = []
    for line in expected.splitlines():
        words = [re.escape(word) for word in line.split()]
        lines.append(r"\s+".join(re.sub(r"\d+", r"\\d+", word).replace("…", ".*") for word in words))
    return re.compile(r"\s*\n\s*".join(lines) + r"\s*")


@pytest.fixture
def database(name, monkeypatch):
    """Give a page that creates databases a PostgreSQL of its own."""
    if "createdb" not in (ROOT / "docs" / name).read_text():
        yield
        return
    if postgres.find() is None:
        pytest.skip(f"{name}: {postgres.MISSING}")
    with postgres.Postgres() as running:
        monkeypatch.delenv("DATABASE_URL", raising=False)
        for setting in running.dsn.split():
            key, _, value = setting.partition("=")
            monkeypatch.setenv(f"PG{key.upper()}", value)
        yield


@pytest.mark.release(but=["start/quickstart.md", "start/first-service.md"])
@pytest.mark.timeout(600)
@pytest.mark.usefixtures("database")
@pytest.mark.parametrize("name", PAGES)
def test_a_page_can_be_followed(name: str, tmp_path: Path, tmp_path_factory: pytest.TempPathFactory) -> None:
    blocks = _BLOCK.findall((ROOT / "docs" / name).read_text())
    assert blocks
    shell = Shell(tmp_path, tmp_path_factory.mktemp("bin"), has_programs=name.startswith("start/"))
    try:
        printed = ""
        for kind, text in blocks:
            if kind == "walk":
                printed = shell.type(text)
                print(f"{text}---\n{printed}")
                assert "Traceback" not in printed
            elif kind.startswith("save: "):
                shell.type(f"cat > {kind.removeprefix('save: ')} <<'EOF'\n{text}EOF")
            else:
                assert _pattern(text).fullmatch(_BESIDES.sub("", printed)), (
                    f"{name} says\n{text}\nand this came:\n{printed}"
                )
    finally:
        shell.close()
