"""The repository's own rules."""

from __future__ import annotations

import os
import re
import subprocess
import tomllib
from pathlib import Path

import pytest
from packaging.requirements import Requirement
from packaging.version import Version

ROOT = Path(__file__).resolve().parents[2]
PROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]


@pytest.mark.parametrize(
    "folder", ["storage", "cluster", "rpc", "proto", "holdfast", "chaos", "tests", "benchmarks"]
)
def test_each_folder_has_a_design_note(folder: str) -> None:
    assert (ROOT / folder / "DESIGN.md").is_file()


@pytest.mark.parametrize("name", ["storage", "cluster", "rpc", "chaos"])
def test_package_links_are_relative(name: str) -> None:
    link = ROOT / "holdfast" / name
    assert link.is_symlink()
    assert str(link.readlink()) == f"../{name}"


def test_every_direct_dependency_is_pinned_within_its_range() -> None:
    lines = (ROOT / "constraints.txt").read_text().splitlines()
    pins = dict(line.partition(";")[0].split("==") for line in lines if "==" in line)
    versions = {_canonical(name): Version(version) for name, version in pins.items()}
    extras = PROJECT["optional-dependencies"]
    wanted = [*PROJECT["dependencies"], *extras["dev"], *extras["slow-tests"]]
    for requirement in map(Requirement, wanted):
        assert versions[_canonical(requirement.name)] in requirement.specifier, requirement


@pytest.mark.parametrize("minor", [43, 46, 60])
def test_telemetry_packages_of_any_one_day_are_in_range(minor: int) -> None:
    """Packages that instrument libraries need the release of their own day."""
    ranges = {
        requirement.name: requirement.specifier
        for requirement in map(Requirement, PROJECT["dependencies"])
        if requirement.name.startswith("opentelemetry-")
    }
    assert len(ranges) == 2
    for name, allowed in ranges.items():
        assert allowed.contains(f"1.{minor}.1", prereleases=True), name


def test_one_module_declares_all_feature_levels() -> None:
    folders = ("holdfast", "cluster", "rpc", "storage")
    sources = [path for folder in folders for path in (ROOT / folder).rglob("*.py")]
    declaring = [path.name for path in sources if re.search(r"\bFeature\(\s*\d", path.read_text())]
    assert declaring == ["feature_levels.py"]


def test_consensus_library_is_the_audited_version() -> None:
    assert "pysyncobj==0.3.17" in PROJECT["dependencies"]


def test_changelog_has_a_place_for_the_next_change() -> None:
    assert "## [Unreleased]" in (ROOT / "CHANGELOG.md").read_text()


def test_make_help_lists_every_target() -> None:
    makefile = (ROOT / "Makefile").read_text()
    phony = re.search(r"^\.PHONY: (.*)$", makefile, re.MULTILINE)
    assert phony
    documented = set(re.findall(r"^([a-z-]+):.*## ", makefile, re.MULTILINE))
    assert documented == set(phony[1].split())


def test_nothing_advises_to_install_the_name_holdfast_from_pypi() -> None:
    """On PyPI that name belongs to an unrelated package. With a git URL, installers do not look it up."""
    name = r"holdfast(?!(\[[a-z,-]+\])? @ git\+)"
    advice = re.compile(rf"{name}\[[a-z{{]|(pipx? install|uv add)( -\S+)* ['\"]?{name}\b")
    folders = ("docs", "examples", "benchmarks", "scripts", "holdfast", "rpc", "cluster", "storage", "chaos")
    texts = [*ROOT.glob("*.md"), ROOT / "Dockerfile", ROOT / "Makefile"]
    for folder in folders:
        texts += [path for path in (ROOT / folder).rglob("*") if path.suffix in (".md", ".py", ".sh")]
    assert [str(path) for path in texts if advice.search(path.read_text())] == []


def _canonical(name: str) -> str:
    return re.sub(r"[-_.]+", "-", name).lower()


def test_the_newest_feature_level_is_that_of_this_release() -> None:
    """Brokers that are too old name a release to their operators: it has to exist."""
    from packaging.version import Version

    from holdfast.cluster.levels import LEVELS

    releases = [Version(level.release) for level in LEVELS]
    assert releases == sorted(releases)
    assert releases[-1] <= Version(tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["version"])


def test_each_target_installs_only_what_it_needs():
    environment = {"PATH": os.environ["PATH"]}  # This keeps the options of an outer make away.

    def planned(target):
        # -B plans each step as in a fresh clone, and -n runs none.
        steps = subprocess.check_output(["make", "-nB", target], cwd=ROOT, env=environment, text=True)
        return re.findall(r"make-venv.sh .* ([\w-]+)", steps)

    assert planned("demo") == ["runtime"]
    assert planned("test-quick") == ["dev"]
    assert planned("test-slow-real") == ["dev", "slow-tests"]


@pytest.mark.parametrize("target", ["sim", "release-check"])
def test_a_search_draws_a_new_seed_unless_one_is_named(target):
    def seed(*variables):
        command = ["make", "-n", target, *variables]
        steps = subprocess.check_output(command, cwd=ROOT, env={"PATH": os.environ["PATH"]}, text=True)
        return re.search(r"(?:--seed |SIM_SEED=)(\d+)", steps)[1]

    assert seed() != seed()
    assert seed("SEED=7") == "7"


def test_no_test_file_imports_from_another() -> None:
    statement = re.compile(r"^\s*(from|import) (tests|\.)[\w.]*( import )?\btest_", re.MULTILINE)
    assert [path for path in (ROOT / "tests").rglob("*.py") if statement.search(path.read_text())] == []
