"""What the documents show works, and prints what they say it prints."""

from __future__ import annotations

import re
import subprocess
import sys
from dataclasses import dataclass
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[2]
DOCUMENTS = [ROOT / "README.md", *sorted((ROOT / "docs").rglob("*.md"))]
CONSOLE = "http://127.0.0.1:7480"

#: A fenced block is marked by the comment in the line before it: `python` for a complete program, `shell`
#: for commands, `output` for what the block before prints, exactly.
_MARKED = re.compile(r"^<!-- test: (?P<kind>\w+) -->\n```\w*\n(?P<code>.*?)^```$", re.MULTILINE | re.DOTALL)
_LINK = re.compile(r"\]\((?!https?://)([^)#]*)(?:#([^)]+))?\)")


@dataclass(frozen=True, slots=True)
class Snippet:
    """One block; ``line`` is where its code starts, ``output`` what it must print (None: anything)."""

    kind: str
    code: str
    line: int
    output: str | None = None


def snippets(document: Path) -> list[Snippet]:
    """The marked blocks of a document, in order."""
    text = document.read_text()
    found: list[Snippet] = []
    for match in _MARKED.finditer(text):
        if match["kind"] == "output":
            last = found.pop()
            found.append(Snippet(last.kind, last.code, last.line, match["code"]))
        else:
            found.append(Snippet(match["kind"], match["code"], text.count("\n", 0, match.start("code")) + 1))
    return found


#: The examples of these pages take long, and the tests of their features run the same calls and commands.
LONG_PAGES = {
    *("apply", "arrow", "backup", "celery", "compaction", "conditions", "delays", "erase", "files"),
    *("repartitioning", "replay", "retries", "routes", "withdraw"),
}
WITH_SNIPPETS = [
    pytest.param(each, marks=[pytest.mark.release] if each.stem in LONG_PAGES else [])
    for each in DOCUMENTS
    if snippets(each)
]


@pytest.mark.parametrize("document", WITH_SNIPPETS, ids=lambda d: str(d.relative_to(ROOT)))
def test_snippets_run(
    request: pytest.FixtureRequest, document: Path, tmp_path: Path, broker: str, environment: dict[str, str]
) -> None:
    for snippet in snippets(document):
        code = snippet.code.replace("127.0.0.1:7450", broker)
        if CONSOLE in code:
            code = code.replace(CONSOLE, request.getfixturevalue("console"))
        command = {
            "python": [sys.executable, "-c", code],
            "shell": ["bash", "-euo", "pipefail", "-c", code],
        }[snippet.kind]
        done = subprocess.run(
            command, cwd=tmp_path, env=environment, capture_output=True, text=True, timeout=60, check=False
        )
        where = f"{document.name}:{snippet.line}"
        assert done.returncode == 0, f"{where}: exit status {done.returncode}\n{done.stdout}\n{done.stderr}"
        if snippet.output is not None:
            # A reader's broker has the default address, which printed commands do not repeat.
            assert done.stdout.replace(f" --endpoint {broker}", "") == snippet.output, where


LINKING = [
    *DOCUMENTS,
    ROOT / "CONTRIBUTING.md",
    ROOT / "CHANGELOG.md",
    *sorted(ROOT.glob("benchmarks/*.md")),
    *sorted(ROOT.glob("chaos/*.md")),
    *sorted(ROOT.glob("tests/*.md")),
]


@pytest.mark.parametrize("document", LINKING, ids=lambda d: str(d.relative_to(ROOT)))
def test_links_lead_somewhere(document: Path) -> None:
    for target, section in _LINK.findall(document.read_text()):
        page = document.parent / target if target else document
        assert page.exists(), f"{document.name}: {target}"
        if section and page.suffix == ".md":
            assert section in anchors(page), f"{document.name}: {target}#{section}"


def anchors(document: Path) -> set[str]:
    """What GitHub calls the headings of a page in links."""
    headings = re.findall(r"^#+ (.+)$", document.read_text(), re.MULTILINE)
    return {re.sub(r"[^\w\- ]", "", heading.lower()).replace(" ", "-") for heading in headings}
