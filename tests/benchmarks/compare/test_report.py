"""Tables, chart, and their places."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path
from xml.etree import ElementTree

import pytest

from benchmarks.compare.chart import chart
from benchmarks.compare.command import PAGE, RAW
from benchmarks.compare.document import Document, Machine
from benchmarks.compare.report import BEGIN, END, embedded, report
from benchmarks.compare.table import number, tables
from tests.benchmarks.machine import MACHINE

from .runs import cell, document, failed

_README = Path("README.md")
_SVG = "{http://www.w3.org/2000/svg}"


def _rates(ours: float, theirs: float) -> Document:
    return document(
        (0, "holdfast", "pipelined-100", cell(rate=ours, records=1_000_000)),
        (0, "nats", "pipelined-100", cell(rate=theirs, records=1_000_000)),
        (0, "kafka-fsync", "pipelined-100", failed("not offered by this system")),
    )


def test_holdfast_is_one_and_the_others_are_multiples() -> None:
    lines = tables(_rates(400_000.0, 40_000.0))
    assert "| **Holdfast — fsynced on a majority** | 400,000 (1.0) |" in lines
    assert "| NATS <R3> — no fsync | 40,000 (0.10) |" in lines


@pytest.mark.parametrize(
    ("reason", "unsupported", "sentence"),
    [
        ("not offered by this system", True, "this measurement does not apply"),
        ("it has no batches", True, "this measurement does not apply, because it has no batches"),
        ("OSError: [Errno 111]", False, "the measurement failed"),
    ],
)
def test_a_cell_without_a_figure_says_why_below_the_table(
    reason: str, unsupported: bool, sentence: str
) -> None:
    lines = tables(
        document((0, "kafka-fsync", "pipelined-100", {"failed": reason, "unsupported": unsupported}))
    )
    assert "| Kafka — fsynced on a majority | none (1) |" in lines
    assert f"(1) For Kafka, {sentence}.  " in lines


def test_without_holdfast_there_are_no_ratios() -> None:
    lines = tables(document((0, "nats", "pipelined-100", cell(rate=5.0, records=1))))
    assert "| NATS <R3> — no fsync | 5.0 |" in lines
    assert "| **Holdfast — fsynced on a majority** | - |" in lines


def test_a_row_of_some_workloads_stands_in_their_tables_only(tmp_path: Path) -> None:
    run = document(
        (0, "nats", "pipelined-100", cell(rate=5.0, records=1)),
        (0, "kafka-fsync", "sequential", cell(p50=1.0, p99=2.0)),
    )
    run.systems["nats"] = replace(run.systems["nats"], workloads=frozenset({"pipelined-100"}))
    heads = [line for line in tables(run) if line.startswith(("###", "| NATS"))]
    assert heads == [
        "### Pipelined publish",
        "| NATS <R3> — no fsync | 5.0 |",
        "### Publish one after another, 100 B",
        *heads[3:],
    ]
    assert chart(run).count("NATS") == 1
    run.write(tmp_path / "run.json")
    assert Document.read(tmp_path / "run.json") == run


def test_the_spread_between_rounds_is_reported() -> None:
    cells = [(i, "nats", "pipelined-100", cell(rate=r, records=1)) for i, r in enumerate((9.0, 10.0, 12.0))]
    assert "Rounds differ by at most 30% of the median (NATS <R3>, 100 B).  " in tables(
        document(*cells, rounds=3)
    )


@pytest.mark.parametrize(
    ("value", "text"),
    [
        (812_657.4, "810,000"),
        (41.2, "41"),
        (9.97, "10"),
        (1, "1.0"),
        (0.5, "0.50"),
        (0.0123, "0.012"),
        (0, "0.0"),
    ],
)
def test_numbers_have_two_significant_digits(value: float, text: str) -> None:
    assert number(value) == text


def test_the_chart_is_well_formed_and_marks_systems_without_fsync() -> None:
    root = ElementTree.fromstring(chart(_rates(400_000.0, 40_000.0)))
    bars = {rect.get("class"): rect for rect in root.iter(f"{_SVG}rect")}
    assert set(bars) == {"bar us", "bar loose"}
    assert float(bars["bar us"].get("width", "0")) > 9 * float(bars["bar loose"].get("width", "0"))
    texts = [text.text for text in root.iter(f"{_SVG}text")]
    assert {"Holdfast", "NATS JetStream, no fsync", "Kafka acks=all, fsync", "none", "400,000"} <= set(texts)
    assert "prefers-color-scheme: dark" in (root.findtext(f"{_SVG}style") or "")


def test_the_report_lists_versions_and_missing_systems() -> None:
    text = report(_rates(2.0, 1.0))
    assert text.startswith("The machine had 2 cores")
    assert "* Holdfast: 0.1" in text
    assert "The comparison does not include Kafka" in text
    assert "no java" not in text


def test_the_page_shows_the_stored_results() -> None:
    page = PAGE.read_text(encoding="utf-8")
    assert page == embedded(page, report(Document.read(RAW)), PAGE)


def test_the_report_stands_between_its_markers() -> None:
    old = f"before\n{BEGIN}\nold\n{END}\nafter\n"
    assert embedded(old, "new\n", _README) == f"before\n{BEGIN}\nnew\n{END}\nafter\n"


@pytest.mark.parametrize("text", ["", BEGIN, f"{END}\n{BEGIN}", f"{BEGIN}{BEGIN}{END}"])
def test_without_markers_nothing_is_replaced(text: str) -> None:
    with pytest.raises(ValueError, match="needs one line"):
        embedded(text, "new", _README)


def test_a_run_is_read_back_as_written(tmp_path: Path) -> None:
    run = _rates(2.0, 1.0)
    run.write(tmp_path / "some" / "run.json")
    assert Document.read(tmp_path / "some" / "run.json") == run


def test_the_machine_is_the_median_of_its_moments() -> None:
    moments = [replace(MACHINE, load=float(i), sync_ms=ms) for i, ms in enumerate((0.3, 0.1, 0.9))]
    assert Machine.median(moments) == replace(MACHINE, load=0.0, sync_ms=0.3)


def test_a_malformed_run_file_is_refused(tmp_path: Path) -> None:
    (tmp_path / "run.json").write_text('{"rounds": "three"}')
    with pytest.raises(ValueError, match=r"run\.json"):
        Document.read(tmp_path / "run.json")
