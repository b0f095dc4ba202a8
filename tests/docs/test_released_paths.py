"""A page that a released program, alert rule or deployment file names still leads to its subject."""

import re
import subprocess
from pathlib import Path

import pytest

from holdfast.chaos import released

ROOT = Path(__file__).resolve().parents[2]
#: These folders and files never reach a user's screen or configuration.
NOT_SHIPPED = ["*.md", "tests", "scripts", "chaos", "benchmarks", "pyproject.toml"]

#: Maps each page that is named without an anchor to the texts that its readers come for.
SUBJECTS = {
    "README.md": ["# Holdfast"],
    "build/changing-types.md": ["breaking change"],
    "build/conditions.md": ["CEL", "## The language"],
    "build/consuming.md": ["## Change the ordering or the semantics"],
    "build/languages.md": ["Go", "Java"],
    "build/repartitioning.md": ["holdfast repartition start"],
    "operate/after-a-mistake.md": ["Rebuild"],
    "operate/alerts.md": ["(on-call.md)"],
    "operate/apply.md": ["holdfast apply bus.toml"],
    "operate/backup.md": ["docker-compose.restore.yml"],
    "operate/brokers.md": ["holdfast cluster add", "holdfast cluster remove"],
    "operate/deploy.md": ["holdfast.service", "(kubernetes.md)"],
    "operate/kubernetes.md": ["Secret", "overlay", "--replicas"],
    "operate/monitoring.md": ["holdfast:group_allowed_delay_seconds"],
    "operate/on-call.md": ["HoldfastNoLeader"],
    "operate/refill.md": ["# Refill a diverged broker"],
    "operate/security.md": ["holdfast context add"],
    "reference/conformance.md": ["holdfast.chaos.drills clients"],
    "reference/grpc.md": ["## Publishing", "## Errors"],
    "reference/streams.md": ["Subscribe"],
    "security.md": ["(operate/security.md)"],
}


def named_pages(commit):
    """Return each page and anchor that the shipped files of a commit name."""
    released.source(commit)  # This skips the test in a checkout without the history.
    search = ["git", "grep", "-IhoE", r"docs/[A-Za-z/_-]+\.md(#[a-z0-9-]+)?", commit, "--"]
    found = subprocess.check_output([*search, *(f":!{each}" for each in NOT_SHIPPED)], cwd=ROOT, text=True)
    return {line.removeprefix("docs/").partition("#")[::2] for line in found.splitlines()}


@pytest.mark.parametrize("commit", [commit for commit, level in released.LEVEL_OF.items() if level > 2])
def test_each_named_page_leads_to_its_subject(commit):
    """Releases before 0.3 name no page."""
    for name, anchor in named_pages(commit):
        page = (ROOT / "docs" / name).read_text()
        if anchor:
            alert, heading = f'<a id="{anchor}"></a>`{anchor}`', f"^#+ {anchor.replace('-', '.')}$"
            assert re.search(f"(?im){alert}|{heading}", page), f"{name}#{anchor}"
        else:
            assert [text for text in SUBJECTS[name] if text not in page] == [], name
