"""Tables as spreadsheets and databases write them."""

from __future__ import annotations

import csv
import io

import pytest
from hypothesis import given
from hypothesis import strategies as st

from holdfast.cli.input.csv_files import Layout, parse_separator, read_table
from holdfast.errors import InvalidArgumentError

ROWS = [["order", "customer", "amount"], ["1", "Zoë", "3.50"], ["2", 'Gr"ace, H.; x', "two\nlines"]]


def read(
    text: str, separator: str | None = None, title_lines: int = 0, *, live: bool = False, quoting: bool = True
) -> list[list[str]]:
    lines = iter(io.BytesIO(text.encode()))
    table = read_table(lines, "input", Layout(separator, title_lines, quoting=quoting), live=live)
    return [table.columns, *(row for _, row in table.rows)]


def written(rows: list[list[str]], separator: str, **how: object) -> str:
    out = io.StringIO()
    csv.writer(out, delimiter=separator, **how).writerows(rows)  # type: ignore[arg-type]
    return out.getvalue()


@pytest.mark.parametrize("separator", [",", ";", "\t", "|"])
@pytest.mark.parametrize(
    "change",
    [
        lambda text, _: text,
        lambda text, _: text.replace("\r\n", "\n"),
        lambda text, separator: f"sep={separator}\r\n{text}",
        lambda text, separator: text + (separator * 2 + "\r\n") * 3,  # formatted rows below the table
        lambda text, separator: text.replace("\r\n", separator * 2 + "\r\n"),  # and columns beside it
        lambda text, _: f"\r\n \r\n{text}\r\n\r\n",
    ],
)
def test_a_table_is_the_same_however_it_is_written(separator: str, change: object) -> None:
    assert callable(change)
    assert read(change(written(ROWS, separator), separator)) == ROWS
    assert read(change(written(ROWS, separator, quoting=csv.QUOTE_ALL), separator)) == ROWS


CELLS = st.text(st.characters(codec="utf-8", exclude_characters="\r\0"), max_size=5)
NAMES = CELLS.map(lambda text: f"n{text}".strip())


@given(st.data(), st.integers(2, 4), st.sampled_from(",;\t|"))
def test_any_table_is_read_as_it_was_written_or_refused(
    data: st.DataObject, width: int, separator: str
) -> None:
    header = data.draw(st.lists(NAMES, min_size=width, max_size=width, unique=True))
    row = st.lists(CELLS, min_size=width, max_size=width).filter(lambda row: any(map(str.strip, row)))
    rows = [header, *data.draw(st.lists(row, max_size=3))]
    text = written(rows, separator)
    problem, found = "", rows
    try:
        assert read(text, separator) == rows
        found = read(text)
    except InvalidArgumentError as error:
        problem = str(error)
    assert found == rows
    assert not problem or "could be separated by" in problem or (separator == "\t" and "join" in problem)


def test_spaces_after_separators() -> None:
    assert read('id, customer\n1, "Grace, H."\n') == [["id", "customer"], ["1", "Grace, H."]]
    assert read("id,customer\n1, Ada\n") == [["id", "customer"], ["1", " Ada"]], "a value stays as it is"


def test_a_column_without_a_name_beside_named_ones() -> None:
    assert read(",a\n0,1\n") == [["", "a"], ["0", "1"]], "an index, as pandas writes it"


def test_long_cells() -> None:
    cell = "x" * 300_000
    assert read(f"id,text\n1,{cell}\n")[1] == ["1", cell]


def test_live_rows_come_one_by_one() -> None:
    pulled: list[bytes] = []

    def lines() -> object:
        for line in (b"a,b\n", b"1,2\n", b"3,4\n"):
            pulled.append(line)
            yield line

    table = read_table(lines(), "input", Layout(), live=True)  # type: ignore[arg-type]
    assert next(iter(table.rows)) == (2, ["1", "2"])
    assert len(pulled) == 2


def test_details_above_a_table_are_refused_before_any_is_published() -> None:
    lines = iter([b"Exported today\n", b"By Ada\n", b"\n", b"id,customer\n", b"1,Ada\n"])
    with pytest.raises(InvalidArgumentError, match=r"line 4: .* --title-lines 3"):
        read_table(lines, "input", Layout(), live=True)


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("id,phone,phone\n1,2,3\n", "line 1: columns 2 and 3 have one name, 'phone'"),
        ("id,,,x\n1,2,3,4\n", "line 1: columns 2 and 3 have no name; .* --title-lines 1"),
        ("Orders 2024\n\nid,customer\n1,Ada\n", "line 3: 2 fields, but 1 column name; .* --title-lines 2"),
        ("Orders 2024,,\nid,customer,x\n1,Ada,2\n", "line 2: 3 fields, .* --title-lines 1"),
        ("Date: today\nBy: Ada\nid,customer\n1,Ada\n", "line 3: 2 fields, .* --title-lines 2"),
        ("a;b,c\n1;2,3\n", "line 1: fields could be separated by ',' or ';': choose one with --separator"),
        ('id,x\n1,2\n3,"open\n4,5\n', "line 3: a quote in the row that begins here is not closed"),
        ('id,x\n1,2\n3,"a "b" c"\n', "line 3: a quote .* not doubled"),
        ('id\tx\n1\t2\n3\t"a" b\n', "line 3: a quote .* a tab expected"),
        ('""\n1\n', "line 1: no column has a name"),
        ("id,x\n" + "1,2\n" * 30 + "1,2,3\n", "line 32: 3 fields, but 2 column names; a separator inside"),
    ],
)
def test_ambiguous_csv_is_refused_with_its_line(text: str, message: str) -> None:
    with pytest.raises(InvalidArgumentError, match=f"^input {message}"):
        read(text)


def test_the_options_that_the_errors_advise_make_the_file_readable() -> None:
    table = [["id", "customer"], ["1", "Ada"]]
    assert read("Orders 2024\n\nid,customer\n1,Ada\n", title_lines=2) == table
    assert read("sep=;\nOrders, 2024\nid;customer\n1;Ada\n", title_lines=2) == table
    assert read("a;b,c\n1;2,3\n", separator=";") == [["a", "b,c"], ["1", "2,3"]]


def test_separators_by_name() -> None:
    assert [parse_separator(text) for text in (";", "tab", "\\t")] == [";", "\t", "\t"]
    with pytest.raises(ValueError, match="not one character"):
        parse_separator("::")


@pytest.mark.parametrize(
    "rows",
    [
        [["id", "text"], ["1", '"Hello" she said']],
        [["id", "text"], ["1", '"It began'], ["2", "and never ended"]],
        [['"Big" id', "text"], ["1", "a, b"]],
        [["id", "from", "to"], ["1", '"a', 'b"']],
    ],
)
def test_the_refusal_of_plain_quotes_names_the_option_that_reads_them(rows: list[list[str]]) -> None:
    text = "".join("\t".join(row) + "\r\n" for row in rows)
    with pytest.raises(InvalidArgumentError, match="--no-quoting"):
        read(text)
    assert read(text, quoting=False) == rows


@pytest.mark.parametrize(
    ("text", "line"),
    [
        ('id\ttext\n1\t"It began\n2\tand went on\n3\ta screen of 27"\n', 2),
        ('id\tshop\tcents\n1\tnorth\t5\n2\t"\t6\n\n3\t"\t7\n', 3),  # Ditto marks.
        ('id\ta\tb\n1\tx\t"open\n2\t27"\t\n', 2),
        ('id\t"text\n1\t27"\n', 1),
    ],
)
def test_rows_that_quotes_would_join_are_refused(text: str, line: int) -> None:
    with pytest.raises(InvalidArgumentError, match=f"^input line {line}: quotes join .* --no-quoting"):
        read(text)
    plain = [each.split("\t") for each in text.splitlines() if each]
    assert read(text, quoting=False) == plain


@pytest.mark.parametrize(
    "rows",
    [
        [["id", "text"], ["1", "two\nlines"], ["2", "a\ttab"]],
        [["id", "level", "trace"], ["1", "error", "Failed\n\tat a\n\tat b"]],
        [["trace", "id"], ["Failed\n\tat a", "1"]],
        [["net\nprice", "id"], ["2", "1"]],
        [["text"], ["two\nlines"]],
    ],
)
def test_a_quoted_cell_of_tsv_may_have_lines_and_tabs(
    rows: list[list[str]], capsys: pytest.CaptureFixture[str]
) -> None:
    assert read(written(rows, "\t"), "\t") == rows
    assert capsys.readouterr().err == ""


def test_a_cell_that_looks_like_rows_of_tsv_is_read_from_a_file_with_commas() -> None:
    rows = [["id", "code"], ["1", "if x:\n\tpass"]]
    with pytest.raises(InvalidArgumentError, match="save the file with commas"):
        read(written(rows, "\t"))
    assert read(written(rows, ",")) == rows


@pytest.mark.parametrize(
    "cell",
    [
        *("17", "-12,50", "$1,200.00", "01/02/2024", "4 Jul 2013", "2024-03-01T10:00:00Z", "ada@example.org"),
        "0e2f6a1c-7b1d-4c53-9f0a-5d3e8b7c6a21",
    ],
)
def test_a_column_name_that_looks_like_data_gets_a_warning(
    cell: str, capsys: pytest.CaptureFixture[str]
) -> None:
    read("address2;Q1 2024;#;May;@type;2nd;_1\n")
    assert capsys.readouterr().err == ""
    assert read(f"Ada;{cell}\n", ";") == [["Ada", cell]]
    assert f"line 1: the column name {cell!r} looks like data" in " ".join(capsys.readouterr().err.split())


@pytest.mark.parametrize(
    ("header", "warns"),
    [
        ("country,2023,2024", False),
        ("2025,2024,2023", False),
        ("Ada,2023", True),
        ("Ada,1990,2024", True),
        ("17,18", True),
        ("2023,2024,3.50", True),
    ],
)
def test_consecutive_years_are_column_names(
    header: str, warns: bool, capsys: pytest.CaptureFixture[str]
) -> None:
    read(header + "\n")
    assert ("looks like data" in " ".join(capsys.readouterr().err.split())) == warns
