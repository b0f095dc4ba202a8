"""The check chooses a release's public tests, gives them today's product, and judges each failure."""

import re
from importlib.metadata import version
from textwrap import dedent

import pytest

from holdfast.chaos import released
from holdfast.common import feature_levels
from tests.last_release import check
from tests.last_release.accepted import ACCEPTED, Accepted
from tests.last_release.selection import public_tests

FILE = "tests/topics/test_old.py"
INTERNAL = "from holdfast.storage import groups"


@pytest.fixture
def release(tmp_path):
    """Return a function that writes a small release with these further files."""

    def write(files):
        usual = {"pytest.ini": "[pytest]", "holdfast/__init__.py": "", "holdfast/storage/__init__.py": ""}
        for name, text in (usual | files).items():
            (path := tmp_path / "old" / name).parent.mkdir(parents=True, exist_ok=True)
            path.write_text(dedent(text))
        return tmp_path / "old"

    return write


@pytest.mark.parametrize(
    ("line", "others", "is_chosen"),
    [
        ("from holdfast import connect", {}, True),
        ("from holdfast.testing import TestBus", {}, True),
        ("from holdfast.chaos.processes import LocalCluster", {}, True),
        ("from . import kit", {"tests/topics/kit.py": "import holdfast; from . import kit"}, True),
        (f'{INTERNAL}; ROOT / "examples"', {}, True),
        (INTERNAL, {}, False),
        ("from holdfast import storage", {}, False),
        ("import holdfast.storage", {}, False),
        (f"run({INTERNAL!r})", {}, False),
        ("from .kit import make", {"tests/topics/kit.py": INTERNAL}, False),
        ("pass", {"tests/topics/conftest.py": INTERNAL}, False),
        ("bus._connection.close()", {}, False),
        ('monkeypatch.setattr("holdfast.storage.LIMIT", 1)', {}, False),
        ('run(["git", "log"])', {}, False),
    ],
)
def test_a_test_is_chosen_by_what_it_uses(release, line, others, is_chosen):
    tree = release({FILE: f"def test_it(): {line}"} | others)
    assert public_tests(tree) == ({FILE: ["test_it"]} if is_chosen else {})


@pytest.mark.parametrize(
    ("source", "names"),
    [
        ("def test_old(): released.source(released.FIFTH_LEVEL)", ["test_it"]),
        ("def test_old(released_tree): pass", ["test_it"]),
        ("def test_other(): released.append(1)", ["test_it", "test_other"]),
        ("@parametrize('commit', [released.LAST_RELEASE])\ndef test_old(commit): pass", None),
        ("def start(): released.source()", None),
    ],
)
def test_a_test_that_runs_an_earlier_release_is_left_out(release, source, names):
    assert public_tests(release({FILE: f"def test_it(): pass\n{source}"})).get(FILE) == names


def test_old_tests_and_their_programs_get_todays_product(release, tmp_path, monkeypatch):
    monkeypatch.setenv("PYTEST_DISABLE_PLUGIN_AUTOLOAD", "1")
    source = f"""
        import importlib.metadata, os, subprocess, sys, pytest, holdfast

        def test_product(tmp_path):
            command = [sys.executable, "-c", "import holdfast; print(holdfast.__file__, end='')"]
            of_programs = [subprocess.check_output(command, cwd=at) for at in (".", tmp_path)]
            for file in holdfast.__file__, *of_programs:
                assert os.path.samefile(file, {str(check.ROOT / "holdfast/__init__.py")!r})

        def test_version(): assert importlib.metadata.version("holdfast") == {version("holdfast")!r}
        def test_broken(): raise ValueError("changed")
        def test_broken_end(request): request.addfinalizer(test_broken)
        def test_skipped(): pytest.skip("no server")
        def test_private(): holdfast._gone
    """
    gone = "tests/topics/test_gone.py"
    files = {
        FILE: source,
        "holdfast-0.1.0.dist-info/METADATA": "Name: holdfast\nVersion: 0.1.0\n",
        gone: "from holdfast import gone\ndef test_it(): pass",
        "tests/topics/test_internal.py": "import holdfast.storage.gone\ndef test_it(): pass",
    }
    outcomes = check.run(release(files), tmp_path / "tree", [])
    outcome, message = outcomes.pop(gone)
    assert outcome == "failed"
    assert "cannot import name 'gone'" in message
    assert outcomes == {
        f"{FILE}::test_product": ["passed", ""],
        f"{FILE}::test_version": ["passed", ""],
        f"{FILE}::test_broken": ["failed", "ValueError: changed", "test_broken"],
        f"{FILE}::test_broken_end": ["failed", "ValueError: changed", "test_broken"],
        f"{FILE}::test_skipped": ["skipped", "no server"],
    }


@pytest.mark.slow
def test_a_hanging_test_ends_soon_although_its_event_loop_swallows_a_timeout(release, tmp_path, monkeypatch):
    monkeypatch.setenv("PYTEST_DISABLE_PLUGIN_AUTOLOAD", "1")
    source = """
        import asyncio, signal

        def test_it():
            loop = asyncio.new_event_loop()
            loop.call_soon(signal.pause)
            loop.run_forever()
    """
    arguments, test = ["-p", "timeout", "--timeout=600"], f"{FILE}::test_it"
    outcome, message, *_ = check.run(release({FILE: source}), tmp_path / "tree", arguments, [test])[test]
    assert outcome == "failed"
    assert "Timeout" in message


def test_the_check_refuses_another_product(release, tmp_path, monkeypatch):
    monkeypatch.setenv("PYTHONPATH", str(old := release({FILE: ""})))
    with pytest.raises(SystemExit, match=r"would import .*old.holdfast"):
        check.run(old, tmp_path / "tree", [])


@pytest.mark.parametrize(
    ("outcomes", "is_whole", "verdicts"),
    [
        ({"known": ("failed", "no 'old words'"), "other": ("passed", "")}, True, []),
        ({"other": ("failed", "old words")}, False, ["NEW FAILURE other"]),
        ({"known": ("passed", "")}, False, ["NO LONGER FAILS known"]),
        ({"known": ("failed", "a record is lost")}, False, ["FAILS DIFFERENTLY known"]),
        ({"other": ("passed", "")}, False, []),
        ({"other": ("passed", "")}, True, ["NOT RUN known"]),
        ({}, False, ["NO TEST RAN"]),
    ],
)
def test_only_the_listed_failures_are_accepted(outcomes, is_whole, verdicts):
    found = check.problems(outcomes, {"known": Accepted("wording", "why", "old words")}, is_whole=is_whole)
    assert [line.partition(":")[0] for line in found] == verdicts


@pytest.mark.parametrize(
    ("outcome", "verdicts"),
    [
        (("passed", ""), []),
        (("failed", "old words", "test_it", "wait"), []),
        (("failed", "other", "test_it", "wait"), ["FAILS DIFFERENTLY known"]),
        (("failed", "old words", "test_it", "finish"), ["FAILS DIFFERENTLY known"]),
        (("failed", "old words", "test_it", "wait", "inner_wait"), ["FAILS DIFFERENTLY known"]),
    ],
)
def test_a_racy_test_may_pass_but_not_fail_differently(outcome, verdicts):
    accepted = {"known": Accepted("correction", "why", "old words", last_calls=("wait",), is_racy=True)}
    found = check.problems({"known": outcome}, accepted, is_whole=True)
    assert [line.partition(":")[0] for line in found] == verdicts


def test_the_manual_names_each_accepted_fault():
    faults = (check.ROOT / "docs/reference/limits.md").read_text().partition("## Known faults")[2]
    for entry in ACCEPTED.values():
        if entry.kind == "known fault":
            assert entry.reason in faults


def new_steps(changelog, last_release):
    """Return the steps under "Before you upgrade" since a release, each with its nested points."""
    newer, heading, _ = changelog.partition(f"\n## [{last_release}.")
    assert heading, f"the changelog has no section for release {last_release}"
    parts = re.findall(r"^### Before you upgrade\n(.*?)(?=^#{2,3} |\Z)", newer, re.MULTILINE | re.DOTALL)
    return re.findall(r"^- .*(?:\n +.*)*", "".join(parts), re.MULTILINE)


def test_only_the_steps_of_the_new_release_count():
    changelog = dedent("""
        ## [Unreleased]
        ### Before you upgrade
        An introduction.
        - first
            - its edit
        #### Django
        - second
        ### Fixed
        - a fix
        ## [1.4.0] - 2027-01-04
        ### Before you upgrade
        - an old step
    """)
    assert new_steps(changelog, "1.4") == ["- first\n    - its edit", "- second"]


def test_each_accepted_correction_names_one_step_of_the_changelog():
    steps = new_steps((check.ROOT / "CHANGELOG.md").read_text(), feature_levels.LAST_RELEASE)
    reasons = {entry.reason for entry in ACCEPTED.values() if entry.kind == "correction"}
    assert {reason for reason in reasons if sum(reason in step for step in steps) != 1} == set()


@pytest.mark.release
def test_the_chosen_files_name_each_example_of_the_last_release():
    tree = released.source(released.LAST_RELEASE)
    sources = [(tree / file).read_text() for file in public_tests(tree)]
    words = {word for source in sources if '"examples' in source for word in re.findall(r"\w+", source)}
    assert {each.stem for each in (tree / "examples").glob("[a-z]*")} - words == set()
