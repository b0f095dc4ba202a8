"""Lines of files and pipes, whatever has written them."""

from __future__ import annotations

import codecs
import gzip
import io
import os

import pytest

from holdfast.errors import InvalidArgumentError
from holdfast.text.text_input import utf8_lines

TEXT = "id,name\n1,Zoë\n2,日本\n"
LINES = [line.encode() for line in TEXT.splitlines(keepends=True)]


def read(data: bytes, encoding: str | None = None, *, text: bool = True) -> list[bytes]:
    return list(utf8_lines(io.BytesIO(data), "input", encoding=encoding, text=text))


WRITTEN = {
    "plain": TEXT.encode(),
    "marked": codecs.BOM_UTF8 + TEXT.encode(),
    "utf-16": TEXT.encode("utf-16"),
    "utf-16-be": codecs.BOM_UTF16_BE + TEXT.encode("utf-16-be"),
    "utf-32": TEXT.encode("utf-32"),
    "without a mark, as some databases write it": TEXT.encode("utf-16-le"),
    "gzip": gzip.compress(TEXT.encode()),
    "gzip of utf-16": gzip.compress(TEXT.encode("utf-16")),
    "gzip in parts": gzip.compress(TEXT[:8].encode()) + gzip.compress(TEXT[8:].encode()),
}


@pytest.mark.parametrize("how", WRITTEN)
def test_byte_order_marks_encodings_and_compression_give_the_same_lines(how: str) -> None:
    assert read(WRITTEN[how]) == LINES


def test_only_a_line_feed_ends_a_line() -> None:
    assert read(b"a\rb\nc\n") == [b"a\rb\n", b"c\n"], "a return inside a line"
    assert read(b"a\r\nb\r\n") == [b"a\r\n", b"b\r\n"]


def test_an_encoding_that_was_named() -> None:
    assert read("Zoë €\n".encode("cp1252"), "cp1252") == ["Zoë €\n".encode()]
    assert read(codecs.BOM_UTF8 + b"x\n", "cp1252") == [b"x\n"], "a mark knows better"


@pytest.mark.parametrize(
    ("data", "encoding", "message"),
    [
        (gzip.compress(TEXT.encode(), mtime=0)[:-9], None, "damaged gzip data"),
        (b"PK\x03\x04 and more", None, "save the sheet as CSV"),
        (TEXT.encode(), "ansi-1", "'ansi-1' is not known"),
        ("Zoë\n".encode(), "ascii", "input line 1: .* --encoding"),
        (b"a\nb\nc\x81\n", "cp1252", "input line 3: character 2 is not valid cp1252; .* --encoding"),
        ("a\nb\n".encode("utf-32") + b"\xff" * 4, None, "input line 3: not utf-32: .* --encoding"),
    ],
)
def test_input_that_is_not_text_is_refused(data: bytes, encoding: str | None, message: str) -> None:
    with pytest.raises(InvalidArgumentError, match=message):
        read(data, encoding)


def test_lines_may_be_any_bytes() -> None:
    for data in (b"PK\x03\x04\n", b"a\0b\0\n", b"\xff\0\x1b[31m\n"):
        assert read(data, text=False) == [data]


def test_a_line_on_a_pipe_is_handed_on_at_once() -> None:
    reading, writing = os.pipe()
    with open(reading, "rb") as source, open(writing, "wb", buffering=0) as target:
        lines = utf8_lines(source, "input")
        for line in (b"\xef\xbb", b"\xbfone\n"):  # the mark comes in two parts
            target.write(line)
        assert next(lines) == b"one\n"
        target.write(b"two\n")
        assert next(lines) == b"two\n"


class Trickle(io.BytesIO):
    """Gives one byte for each read, and fails where a pipe would wait."""

    def read1(self, _size: int | None = -1, /) -> bytes:
        data = self.read(1)
        assert data, "the reader waits for more than the line"
        return data


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16", "utf-16-be", "utf-32"])
@pytest.mark.parametrize("line", ["\n", "1\n", "12\n", "Zoë and Ada\n"])
def test_a_short_line_that_arrives_slowly_is_handed_on_at_once(line: str, encoding: str) -> None:
    assert next(utf8_lines(Trickle(line.encode(encoding)), "input")) == line.encode()


def test_progress_counts_bytes_of_the_compressed_file() -> None:
    data, seen = gzip.compress(b"x\n" * 100_000), list[int]()
    assert len(list(utf8_lines(io.BytesIO(data), "input", advance=seen.append))) == 100_000
    assert sum(seen) == len(data)


@pytest.mark.parametrize("content", [b"a\rb\rc\r", b"a\rb", "a\rb\r".encode("utf-16")])
def test_lines_that_end_in_a_carriage_return_alone_do_not_become_one_line(content):
    with pytest.raises(InvalidArgumentError, match=r"carriage return alone; convert them with tr"):
        read(content)
