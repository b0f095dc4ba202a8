"""What is judged of a run, and the page it makes."""

import json
import tracemalloc
from dataclasses import replace
from pathlib import Path
from xml.etree import ElementTree

import lmdb

from holdfast.chaos.drills.curves import Mark
from holdfast.chaos.soak.plot import page, panel
from holdfast.chaos.soak.probe import read_tables
from holdfast.chaos.soak.watch import Watch
from holdfast.storage import pieces
from holdfast.storage.port import Table

from .kit import watch


def not_flat(seen: Watch) -> list[str]:
    return [name for name, trend in seen.trends().items() if not trend.flat]


def test_a_steady_run_is_flat() -> None:
    assert not_flat(watch()) == []


def test_each_kind_of_growth_is_named() -> None:
    for part in ("heap", "blocks"):
        assert not_flat(watch(part)) == [f"n2 {part}"]
        assert not_flat(watch(f"client {part}")) == [f"client {part}"]
    assert not_flat(watch("data")) == ["n1 data", "n2 data"]
    assert not_flat(watch("disk")) == ["n1 disk", "n2 disk"]
    assert not_flat(watch("producers")) == ["n1 rows of producers", "n2 rows of producers"]
    assert not_flat(watch("files")) == ["archive files"]
    for count in ("threads", "descriptors", "metric series"):
        assert not_flat(watch(count)) == [f"n1 {count}", f"n2 {count}"]


def test_the_names_of_deleted_topics_may_pile_up_only_to_their_limit() -> None:
    seen = watch("topics")
    assert not_flat(seen) == ["n1 rows of topics", "n2 rows of topics"]
    for samples in seen.nodes.values():
        for at, sample in samples:
            sample.rows["topics"] = int(at / 2)
    assert not_flat(seen) == []


def test_the_log_that_brokers_keep_between_backups_is_no_leak_and_hides_none() -> None:
    for growing, named in (("", []), ("data", ["n1 data", "n2 data"])):
        seen = watch(growing)
        for node, samples in seen.nodes.items():
            seen.nodes[node] = [
                (at, replace(it, used=it.used + int(at % 200) * 300_000)) for at, it in samples
            ]
        assert not_flat(seen) == named


def test_freed_memory_that_stays_resident_is_no_leak() -> None:
    assert not_flat(watch("resident")) == []


def test_the_pieces_of_large_entries_are_no_free_pages(tmp_path: Path) -> None:
    with lmdb.open(str(tmp_path), max_dbs=len(Table) + 1) as environment:
        for table in Table:
            environment.open_db(table.value.encode())
        with environment.begin(environment.open_db(pieces.TABLE), write=True) as txn:
            txn.put(b"1", bytes(1_000_000))
    _, free_pages, _, rows = read_tables(tmp_path)
    assert free_pages < 10
    assert rows["pieces"] == 1
    assert not_flat(watch("pieces")) == ["n1 rows of pieces", "n2 rows of pieces"]


def test_only_the_tables_of_the_log_may_be_sawtooths() -> None:
    seen = watch()
    for at, sample in seen.nodes["n1"]:
        # The teeth get higher, but each one falls back to the same trough.
        sample.rows["journal"] = sample.rows["retries"] = 1000 + int(at % 200 * at / 20)
    assert not_flat(seen) == ["n1 rows of retries"]


def test_every_table_of_the_state_is_watched() -> None:
    judged = " ".join(watch().trends())
    assert all(f"n1 rows of {table.value}" in judged for table in Table if table is not Table.META)


def test_the_page_is_whole_and_fetches_nothing() -> None:
    text = page("t <1>", ["line & more"], watch().panels(), [Mark(600.0, "n3 back <soon>")])
    assert "<script" not in text
    assert "http" not in text.replace("http://www.w3.org/2000/svg", "")
    for start in text.split("<svg")[1:]:
        ElementTree.fromstring("<svg" + start.split("</svg>")[0] + "</svg>")


def test_a_gap_between_samples_stays_a_gap() -> None:
    line = [(0.0, 1.0), (5.0, 1.0), (100.0, 1.0), (105.0, 1.0)]
    assert page("t", [], [panel("p", "MB", {"a": line})], []).count("<polyline") == 2


def test_samples_are_saved(tmp_path: Path) -> None:
    watch().save(tmp_path / "soak.jsonl")
    lines = (tmp_path / "soak.jsonl").read_text().splitlines()
    assert len(lines) == 4 * 360
    assert json.loads(lines[0])["sample"]["rows"]["journal"] == 1000


def test_the_samples_of_the_brokers_take_no_memory_during_the_run() -> None:
    wanted, seen = watch(), Watch()
    tracemalloc.start()
    try:
        with seen.spool_samples() as note:
            for node, samples in wanted.nodes.items():
                for at, sample in samples:
                    note(at, node, replace(sample, rows=dict(sample.rows)))
            held, _ = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert held < 300_000
    assert seen.nodes == wanted.nodes
