"""Events from arguments, lines, NDJSON and CSV."""

from __future__ import annotations

import io
import json
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from holdfast.cli.input.events import Event, Fields
from holdfast.cli.input.format_names import InputFormat
from holdfast.cli.input.formats import format_of, from_stream, from_values
from holdfast.errors import InvalidArgumentError


def read(text: bytes, kind: InputFormat, **fields: str) -> list[Event]:
    return list(from_stream(io.BytesIO(text), kind, Fields(**fields), "input"))


def test_arguments_take_key_and_time_literally() -> None:
    events = list(from_values(["a", "b"], Fields(key="k", timestamp="1970-01-01T00:00:01Z")))
    assert events == [Event(b"a", b"k", 1_000_000), Event(b"b", b"k", 1_000_000)]


def test_lines_skip_empty_ones_and_keep_bytes() -> None:
    assert read(b"one\r\n\n\xff two \n", InputFormat.LINES) == [Event(b"one"), Event(b"\xff two ")]


def test_ndjson_takes_key_and_time_from_fields() -> None:
    text = (
        b'{"id": "x", "n": 7, "at": "2013-07-04T12:00:00Z"}\n\n{"id": "y", "n": null, "at": 1372939200000}\n'
    )
    first, second = read(text, InputFormat.NDJSON, key="n", timestamp="at")
    assert first == Event(text.splitlines()[0], b"7", 1_372_939_200_000_000)
    assert second.key == b""
    assert second.timestamp_us == 1_372_939_200_000_000


@pytest.mark.parametrize(
    ("text", "fields", "message"),
    [
        (b'{"a": 1}\nnonsense\n', {}, "input line 2: not JSON"),
        (b"[1]\n", {"key": "id"}, "input line 1: not a JSON object"),
        (b'{"tailnum": 1}\n', {"key": "tailnun"}, "did you mean 'tailnum'"),
        (b'{"at": "noon"}\n', {"timestamp": "at"}, "input line 1: 'noon' is not a time"),
        (b'{"id": "\\ud83d"}\n', {"key": "id"}, "input line 1: field 'id' has an unpaired Unicode surrogate"),
        (b"[" * 100_000, {}, "input line 1: not JSON"),
        (b'{"at": 7}\n', {"timestamp": "at"}, "input line 1: '7' .* --timestamp-format"),
        (b'[\n{"a": 1}\n]\n', {}, "one value a line; .* --format json"),
        (b'[{"a": 1}, {"a": 2}]\n', {}, "all records are in one array; .* --format json"),
    ],
)
def test_bad_ndjson_is_named_by_its_line(text: bytes, fields: dict[str, str], message: str) -> None:
    with pytest.raises(InvalidArgumentError, match=message):
        read(text, InputFormat.NDJSON, **fields)


def test_ndjson_of_arrays_and_of_joined_files() -> None:
    assert [e.value for e in read(b'[{"a": 1}]\n[]\n', InputFormat.NDJSON)] == [b'[{"a": 1}]', b"[]"]
    mark = b"\xef\xbb\xbf"
    assert [e.value for e in read(mark + b"1\n" + mark + b"2\n", InputFormat.NDJSON)] == [b"1", b"2"]


@pytest.mark.parametrize("kind", [InputFormat.CSV, InputFormat.NDJSON])
def test_fields_are_found_in_another_letter_case_when_only_one_is_meant(kind: InputFormat) -> None:
    text = b"Id ,x\n7,1\n" if kind is InputFormat.CSV else b'{"Id ": 7}\n'
    assert [event.key for event in read(text, kind, key="id")] == [b"7"]
    text = b"Id,ID\n7,1\n" if kind is InputFormat.CSV else b'{"Id": 7, "ID": 1}\n'
    with pytest.raises(InvalidArgumentError, match="no field 'id'"):
        read(text, kind, key="id")


def test_csv_rows_become_json_objects() -> None:
    text = b'\xef\xbb\xbfid,note\n1,"two\nlines"\n\n2,\xc3\xa9\n'
    events = read(text, InputFormat.CSV, key="id")
    assert [json.loads(e.value) for e in events] == [
        {"id": "1", "note": "two\nlines"},
        {"id": "2", "note": "é"},
    ]
    assert [e.key for e in events] == [b"1", b"2"]


@pytest.mark.parametrize(
    ("text", "message"),
    [
        (b"", "input: empty"),
        (b"a,b\n1\n", "input line 2: 1 field, but 2 column names"),
        (b"a,b\n1,\xff\n", "input line 2: not UTF-8"),
        (b'a,b\n1,"open\n', "unexpected end of data"),
    ],
)
def test_bad_csv_is_named_by_its_line(text: bytes, message: str) -> None:
    with pytest.raises(InvalidArgumentError, match=message):
        read(text, InputFormat.CSV)


@pytest.mark.parametrize("end", [b"\n", b"\r\n", b"\r"])
def test_csv_takes_the_line_ends_of_every_system(end: bytes) -> None:
    events = read(end.join([b"a,b", b'1,"x\ry"', b"2,z"]), InputFormat.CSV)
    assert [event.value for event in events] == [b'{"a":"1","b":"x\\ry"}', b'{"a":"2","b":"z"}']


def test_csv_names_a_missing_column_before_reading_rows() -> None:
    with pytest.raises(InvalidArgumentError, match="did you mean 'tailnum'"):
        read(b"tailnum\n", InputFormat.CSV, key="tail_num")


def test_progress_counts_every_byte() -> None:
    seen: list[int] = []
    text = b"a\nbc\n"
    list(from_stream(io.BytesIO(text), InputFormat.LINES, Fields(), "input", seen.append))
    assert sum(seen) == len(text)


def test_formats_by_name() -> None:
    assert format_of(Path("x.CSV")) is InputFormat.CSV
    assert format_of(Path("x.jsonl")) is InputFormat.NDJSON
    assert format_of(Path("x.ndjson.gz")) is InputFormat.NDJSON
    assert format_of(Path("x.tsv")) is InputFormat.CSV
    with pytest.raises(InvalidArgumentError, match="--format"):
        format_of(Path("x.parquet"))


@given(st.binary(max_size=300), st.sampled_from(InputFormat))
def test_any_bytes_are_events_or_a_clear_error(text: bytes, kind: InputFormat) -> None:
    problem = ""
    try:
        events = read(text, kind)
    except InvalidArgumentError as error:
        events, problem = [], str(error)
    assert all(isinstance(event.value, bytes) for event in events)
    assert problem == "" or problem.startswith("input")
