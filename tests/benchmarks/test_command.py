"""``python -m benchmarks``, and the targets of make that call it."""

import subprocess
from pathlib import Path

import pytest

from benchmarks.__main__ import BENCHMARKS, main
from benchmarks.options import BROKERS, parse_options

ROOT = Path(__file__).resolve().parents[2]


def make(*arguments):
    return subprocess.check_output(["make", "--no-print-directory", *arguments], cwd=ROOT, text=True)


@pytest.mark.parametrize(("arguments", "brokers"), [("", 3), ("--quick", 1), ("--brokers 3 --quick", 3)])
def test_quick_changes_only_defaults(arguments, brokers):
    assert parse_options("", [BROKERS], arguments.split()).brokers == brokers


def test_every_benchmark_is_listed():
    folder = ROOT / "benchmarks"
    found = {path for path in folder.rglob("*.py") if "= parse_options(" in path.read_text()}
    assert found == {folder / f"{module.replace('.', '/')}.py" for module, _ in BENCHMARKS.values()}


def test_an_unknown_name_is_refused_with_the_known_ones(capsys):
    with pytest.raises(SystemExit, match="2"):
        main(["secruity"])
    assert "security" in capsys.readouterr().err


def test_make_lists_a_dozen_targets_and_runs_any_benchmark():
    assert len(make().splitlines()) <= 12 < len(make("help-all").splitlines())
    assert "-m benchmarks compare --quick" in make("-n", "bench", "BENCH_ARGS=--quick")
    assert "-m benchmarks web-process" in make("-n", "bench-web-process")
