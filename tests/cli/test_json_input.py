"""Events from JSON files: arrays, single objects and JSON lines."""

from __future__ import annotations

import gzip
import io
import json
import os
from collections.abc import Iterator
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from holdfast.cli.input import formats, json_files
from holdfast.cli.input.events import Event, Fields
from holdfast.cli.input.format_names import InputFormat
from holdfast.cli.input.formats import Reading, from_stream
from holdfast.cli.input.sources import open_source
from holdfast.errors import InvalidArgumentError

ROWS = [{"id": n, "at": f"1970-01-01T00:00:0{n}Z", "note": " Zoë }, {\n"} for n in range(3)]
INDENTED = json.dumps(ROWS, indent=2, ensure_ascii=False)
FILES = {
    "one-line.json": json.dumps(ROWS).encode(),
    "INDENTED.JSON": f"\n{INDENTED}\n\n".encode(),
    "lines.json": "".join(f"{json.dumps(row)}\n" for row in ROWS).encode(),
    "powershell.json": INDENTED.replace("\n", "\r\n").encode("utf-16"),
    "marked.json.gz": gzip.compress(INDENTED.encode("utf-8-sig")),
}


def events(text: bytes, encoding: str | None = None, **fields: str) -> Iterator[Event]:
    return from_stream(io.BytesIO(text), InputFormat.JSON, Fields(**fields), "f", how=Reading(encoding))


def values(text: bytes, encoding: str | None = None) -> list[bytes]:
    return [event.value for event in events(text, encoding)]


@pytest.mark.parametrize("name", FILES)
def test_each_object_of_a_json_file_becomes_a_record(name: str, tmp_path: Path) -> None:
    (path := tmp_path / name).write_bytes(FILES[name])
    with open_source([], path, None, Fields("id", "at", "id"), Reading()) as source:
        found = [(json.loads(e.value), e.key, e.timestamp_us, e.idempotency_key) for e in source.events]
    assert found == [(row, b"%d" % n, n * 1_000_000, b"%d" % n) for n, row in enumerate(ROWS)]


@pytest.mark.parametrize("number", [b"1.10", b"1e400", b"-0", b"9" * 5000, b"NaN", b"-Infinity"], ids=len)
def test_numbers_stay_as_they_are_written(number: bytes) -> None:
    text = b'[{"a": %b},\n {\r\n\t"b": [\n  %b\n ]\n}]' % (number, number)
    assert values(text) == [b'{"a": %b}' % number, b'{"b": [%b]}' % number]


_TEXTS = st.text('a é\n\u2028\x85\ud83d"\\[]{},') | st.just("NaN")
_OBJECTS = st.dictionaries(_TEXTS, _TEXTS | st.floats() | st.lists(st.dictionaries(_TEXTS, _TEXTS)))


@given(st.lists(_OBJECTS, max_size=4), st.sampled_from([None, 0, 2, "\t"]))
def test_any_array_of_objects_is_read_back(rows: list[object], indent: int | str | None) -> None:
    found = values(json.dumps(rows, indent=indent).encode())
    assert json.dumps([json.loads(value) for value in found]) == json.dumps(rows)
    assert not any(b"\n" in value for value in found)


def test_one_object_is_one_record_and_an_empty_array_is_none() -> None:
    assert values(b'\n{\n  "a": [\n    {"b": 1}\n  ]\n}\n') == [b'{"a": [{"b": 1}]}']
    assert values(b"[]") == values(b"[\n]\n") == values(b"\n") == values(b"") == []


def test_records_know_their_places() -> None:
    assert [event.line for event in events(b'\n[\n{\n"a": 1\n},\n{}, {}\n]')] == [3, 6, 6]
    assert [event.line for event in events(b"\n\n{}\n\n{}")] == [3, 5]
    with pytest.raises(InvalidArgumentError, match="f line 1, object 2: no field 'a'"):
        list(events(b'[{"a": 1}, {"b": 1}]', key="a"))


@pytest.mark.parametrize(
    ("text", "message"),
    [
        (b'[\n{"a": 1},\n{"a": x}]', "f line 3, column 7: not JSON"),
        (b'[\n{"a": NaN},\n{"a": 2\n\n', "f line 3, column 8: not JSON: .*truncated"),
        (b'[{"a": 1},]', "f line 1, column 11: not JSON: trailing comma"),
        (b'[{"a": 1}]\n[{"a": 2}]\n', "f line 2, column 1: .* --format ndjson"),
        (b'{\n"a": 1\n}\n{\n"a": 2\n}\n', r"f line 4, column 1: .* jq -c \. FILE"),
        (b'[{"a": 1},\n null]', "f line 2, column 2: element 2 of the array is not an object"),
        (b'[{},\n{"a": "\xe9"}]', "f line 2, column 8: not UTF-8: .* --encoding cp1252"),
        (b'\n{"a": "\xe9"}', "f line 2: not UTF-8: .* --encoding cp1252"),
        pytest.param(b"[" * 2_000_000, "f: the JSON is nested too deeply", id="deep"),
    ],
)
def test_a_broken_file_is_refused_before_its_first_record(text: bytes, message: str) -> None:
    with pytest.raises(InvalidArgumentError, match=message):
        next(events(text))


def test_an_array_in_a_named_encoding() -> None:
    assert values('[{"a": "é"}]'.encode("cp1252"), "cp1252") == ['{"a": "é"}'.encode()]


@pytest.mark.parametrize("between", [b",", b",\n"])
def test_a_large_array_is_refused_without_reading_it_all(
    between: bytes, monkeypatch: pytest.MonkeyPatch
) -> None:
    for module in (formats, json_files):
        monkeypatch.setattr(module, "MAX_BYTES", 1 << 20)
    rows = [b'{"a": "%b"}' % (b"x" * 1000)] * 4000
    stream = io.BytesIO(b"[%b]" % between.join(rows))
    with pytest.raises(InvalidArgumentError, match="at most 1 MiB; write one record on each line"):
        next(from_stream(stream, InputFormat.JSON, Fields(), "f"))
    assert stream.tell() < 2 << 20
    assert values(b"\n".join(rows)) == rows


def test_json_lines_on_a_pipe_are_handed_on_at_once() -> None:
    reading, writing = os.pipe()
    with open(reading, "rb") as source, open(writing, "wb", buffering=0) as target:
        found = from_stream(source, InputFormat.JSON, Fields(), "f")
        for value in (b"{}", b'{"a": 1}'):
            target.write(value + b"\n")
            assert next(found).value == value
