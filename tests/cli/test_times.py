"""Times and positions as people write them."""

from __future__ import annotations

import time
from datetime import UTC, datetime

import pytest
import typer
from hypothesis import given
from hypothesis import strategies as st

from holdfast.cli.framework.times import parse_position
from holdfast.text.durations import parse_duration_us
from holdfast.text.time_text import format_time, parse_time

NEW_YEARS_EVE = 1_735_639_200_000_000  # 2024-12-31 10:00 UTC


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("1970-01-01", 0),
        ("1970-01-01T00:00:01.5Z", 1_500_000),
        ("1970-01-01 02:00:00+02:00", 0),
        ("1735639200", NEW_YEARS_EVE),
        ("1735639200.25", NEW_YEARS_EVE + 250_000),
        ("1735639200000", NEW_YEARS_EVE),  # JavaScript's
        ("1735639200000000", NEW_YEARS_EVE),
        ("20241231", NEW_YEARS_EVE - 36_000_000_000),
        ("2024/12/31 10:00", NEW_YEARS_EVE),
        ("31.12.2024 10:00", NEW_YEARS_EVE),
        ("31 Dec 2024 10:00:00 GMT", NEW_YEARS_EVE),
        ("December 31, 2024 10:00 AM", NEW_YEARS_EVE),
        ("Tue, 31 Dec 2024 11:00:00 +0100", NEW_YEARS_EVE),
        ("TUES. 31-DEC.-2024 10:00", NEW_YEARS_EVE),
        ("1 Sept 1970", 243 * 86_400_000_000),
        (" 2024-12-31t10:00:00z ", NEW_YEARS_EVE),
    ],
)
def test_times_are_parsed(text: str, expected: int) -> None:
    assert parse_time(text) == expected


@pytest.mark.parametrize("written", ["%A, %d %B %Y", "%a %b %d %Y"])
def test_every_english_month_and_weekday_is_read_in_any_letter_case(written: str) -> None:
    for month in range(1, 13):
        day = datetime(2013, month, 4, tzinfo=UTC)
        text = day.strftime(written)
        assert {parse_time(each) for each in (text, text.upper(), text.lower())} == {day.timestamp() * 10**6}


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("noon", "is not a time"),
        ("7", "ambiguous unit"),
        ("45657.5", "ambiguous unit"),  # a spreadsheet's own count of days
        ("-1735639200", "ambiguous unit"),
        ("17356392000", "ambiguous unit"),
        ("20241332", "8 digits are a date"),
        ("2024-12-32", "is not a time"),
        ("4 marraskuu 2013", "is not a time"),  # November in Finnish
        ("Marraskuu 4, 2013", "is not a time"),
        ("4 decades 2013", "is not a time"),
        ("before 4 Jul 2013", "is not a time"),
        ("until Jul 4, 2013", "is not a time"),
        ("01/02/2024", "could be 1 February or 2 January"),
        ("31/12/2024", "whether days or months come first"),
        ("31.12.2024 14:00 pm", "is not a time"),
    ],
)
def test_an_invalid_or_ambiguous_time_is_refused(text: str, message: str) -> None:
    with pytest.raises(ValueError, match=message):
        parse_time(text)


@pytest.mark.parametrize(
    ("text", "written", "expected"),
    [
        ("7", "s", 7_000_000),
        ("-0.5", "s", -500_000),
        ("1,5", "ms", 1_500),
        ("20241231", "us", 20_241_231),
        ("1735639200000000999", "ns", NEW_YEARS_EVE),
        ("12/31/2024 10:00", "%m/%d/%Y %H:%M", NEW_YEARS_EVE),
    ],
)
def test_a_column_says_how_its_times_are_written(text: str, written: str, expected: int) -> None:
    assert parse_time(text, written) == expected


@pytest.mark.parametrize("written", ["s", "%d/%m/%Y"])
def test_times_written_otherwise_are_refused(written: str) -> None:
    with pytest.raises(ValueError, match="noon"):
        parse_time("noon", written)


@given(st.datetimes(min_value=datetime(1971, 1, 1), max_value=datetime(9000, 1, 1)))
def test_printed_times_can_be_read_back(moment: datetime) -> None:
    micros = parse_time(moment.replace(tzinfo=UTC).isoformat())
    assert parse_time(format_time(micros)) == micros


def test_times_out_of_any_calendar_stay_numbers() -> None:
    assert format_time(1 << 62) == f"{1 << 62}us"


def test_positions() -> None:
    assert parse_position("earliest", "--from") == "earliest"
    assert parse_position("latest", "--from") == "latest"
    assert parse_position("42", "--from") == 42
    assert parse_position("1970-01-02", "--from") == datetime(1970, 1, 2, tzinfo=UTC)
    ago = parse_position("-15m", "--from")
    assert abs(time.time() - 900 - ago.timestamp()) < 60
    with pytest.raises(typer.BadParameter, match="'-15x' is not 'earliest'"):
        parse_position("-15x", "--from")


@pytest.mark.parametrize(
    ("text", "expected"), [("250ms", 250_000), ("1.5h", 5_400_000_000), ("7d", 604_800_000_000)]
)
def test_durations(text: str, expected: int) -> None:
    assert parse_duration_us(text) == expected
