"""What is exported comes back as it was."""

from __future__ import annotations

import gzip
import io
import os
from contextlib import suppress
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from holdfast import Record
from holdfast.cli.actions.exports import from_export
from holdfast.cli.input.events import Event
from holdfast.cli.output.printing import to_json
from holdfast.common.whole_files import whole_file
from holdfast.errors import InvalidArgumentError
from holdfast.text.record_json import as_row

content = st.binary(max_size=20) | st.text(max_size=20).map(lambda text: text.encode("utf-8", "replace"))
times = st.integers(-(1 << 63), (1 << 63) - 1)
headers = st.lists(st.tuples(st.text(st.characters(codec="utf-8"), max_size=5), content), max_size=3).map(
    tuple
)


@given(st.none() | content.filter(bool), content, times, headers, st.integers(0, 1023))
def test_every_record_comes_back_exactly(
    key: bytes | None, value: bytes, time_us: int, pairs: tuple[tuple[str, bytes], ...], partition: int
) -> None:
    record = Record("t", partition, 7, key, value, time_us, 1, pairs)
    line = (to_json(as_row(record)) + "\n").encode()
    assert line.count(b"\n") == 1
    assert list(from_export(io.BytesIO(line), "input")) == [
        Event(value, key, time_us, None, pairs, partition)
    ]


@pytest.mark.parametrize("line", [b'{"order": 1}', b"[]", b"7", b'{"value": 7, "partition": 0}', b"not json"])
def test_other_files_are_refused_with_their_line(line: bytes) -> None:
    with pytest.raises(InvalidArgumentError, match=r"^orders line 2: "):
        list(from_export(io.BytesIO(b"\n" + line + b"\n"), "orders"))


def test_a_file_appears_when_it_is_whole(tmp_path: Path) -> None:
    path = tmp_path / "t.ndjson.gz"
    with suppress(KeyboardInterrupt), whole_file(path) as file:
        file.write(b"half")
        raise KeyboardInterrupt
    assert list(tmp_path.iterdir()) == []
    with whole_file(path) as file:
        file.write(b"all of it")
    assert gzip.decompress(path.read_bytes()) == b"all of it"
    with pytest.raises(FileExistsError, match="already exists"), whole_file(path):
        pass
    assert [each.name for each in tmp_path.iterdir()] == ["t.ndjson.gz"]


@pytest.mark.parametrize("has_links", [True, False])
def test_a_file_that_appears_at_the_last_moment_is_not_replaced(tmp_path, monkeypatch, has_links):
    path, link = tmp_path / "t.ndjson", os.link

    def race(source, target):
        path.write_text("mine")
        if not has_links:
            raise PermissionError
        link(source, target)

    monkeypatch.setattr(os, "link", race)
    with pytest.raises(FileExistsError, match="already exists"), whole_file(path):
        pass
    assert [each.read_text() for each in tmp_path.iterdir()] == ["mine"]
    with whole_file(tmp_path / "other") as file:
        file.write(b"ours")
    assert sorted(each.read_text() for each in tmp_path.iterdir()) == ["mine", "ours"]


@pytest.mark.parametrize(("target", "imported"), [(b"orders", b"archive"), (b"other", b"other")])
def test_a_redriven_copy_stays_one_under_another_name(target, imported):
    record = Record("orders", 0, 7, None, b"x", 1, 1, (("holdfast-redrive-target", target),))
    (event,) = from_export(io.BytesIO(to_json(as_row(record)).encode()), "input", topic="archive")
    assert event.headers == (("holdfast-redrive-target", imported),)
