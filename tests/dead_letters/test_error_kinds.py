"""A row of errors holds exactly the records that its kind selects."""

import random
from datetime import UTC, datetime

import pytest

from holdfast.operations import error_counts
from holdfast.operations.error_counts import FEW_WORDS, ErrorCount
from holdfast.text.error_kinds import is_of_kind, last_error_in, parts_of

NAMES = [first + second for first in "abcdefgh" for second in "abcdefgh"]


def count(errors):
    counted = ErrorCount()
    for error in errors:
        counted.add(error, datetime(2020, 1, 1, tzinfo=UTC))
    return counted


def rows(errors):
    return {cause.kind: cause.count for cause in count(errors).causes()}


@pytest.mark.parametrize(
    "error",
    [
        "HTTPStatusError: Client error '{code} Not Found' for url 'http://vendor.invalid/{job}'",
        "HTTPStatusError: Client error '{code} I'm a teapot' for url 'http://vendor.invalid/{job}'",
        "HTTPStatusError: Server error '{code} ' for url 'http://vendor.invalid/{job}'",
        "HTTPError: {code} Client Error: None for url: http://vendor.invalid/{job}",
        "ClientResponseError: {code}, message='', url='http://vendor.invalid/{job}'",
        "HTTPError: HTTP Error {code}: no job {job}",
        "HTTPException: {code}: No job {job}",
        "ClientError: An error occurred ({code}) when reading {job}",
        "VendorError: job {job} got status_code={code}",
        "VendorError: {{'status': {code}, 'job': '{job}'}}",
        "VendorError: HTTP/1.1 {code} for job {job}",
    ],
)
def test_status_codes_keep_errors_apart_and_other_numbers_do_not(error):
    first, other_job, other_code = (
        parts_of(error.format(code=code, job=job)) for code, job in ((404, 500), (404, 501), (429, 500))
    )
    assert first == other_job != other_code


@pytest.mark.parametrize(
    ("errors", "expected"),
    [
        (
            ["KeyError: 'amount'", "KeyError: 'currency'"],
            {"KeyError: 'amount'": 1, "KeyError: 'currency'": 1},
        ),
        (["bad postcode '101'", "bad postcode '107'"], {"bad postcode '#'": 2}),
        ([f"no user '{name}'" for name in NAMES], {"no user '*'": 64}),
        ([f"can't encode b'{name}' at 3" for name in NAMES], {"can't encode b'*' at #": 64}),
        ([f"a cut text: '{name}" for name in NAMES], {"a cut text: '*'": 64}),
        (
            [
                f"'{name}' lacks '{key}' in order {n}"
                for n, name in enumerate(NAMES)
                for key in ("sum", "tax")
            ],
            {"'*' lacks 'sum' in order #": 64, "'*' lacks 'tax' in order #": 64},
        ),
        (
            [f"error '{code} No' for '{name}'" for name in NAMES for code in range(400, 402 + FEW_WORDS)],
            {f"error '{code} No' for '*'": 64 for code in range(400, 402 + FEW_WORDS)},
        ),
    ],
)
def test_a_few_quoted_words_get_a_row_each_and_ids_share_one(errors, expected):
    assert rows(errors) == expected


def test_errors_that_differ_after_their_first_line_are_different():
    assert len(rows(last_error_in([(0, f"1 validation error\n{name}\n  required")]) for name in "ab")) == 2


@pytest.mark.parametrize("seed", range(5))
def test_each_kind_selects_the_errors_of_its_row_and_no_others(seed):
    draw = random.Random(seed).choice

    def piece():
        name = draw(NAMES)
        return draw(
            [f"'{name}'"] * 6 + [f'"{name}"', f"b'{name}'", "'*'", "'7'", "7", "#", "'", "HTTP 404", "it's"]
        )

    errors = [" ".join(piece() for _ in range(draw([1, 2, 3]))) for _ in range(400)]
    counted = count(errors)
    for cause in counted.causes():
        selected = [error for error in errors if is_of_kind(error, cause.kind)]
        assert selected == [error for error in errors if counted.kind_of(error) == cause.kind]
        assert len(selected) == cause.count


def test_a_count_says_how_many_records_are_beyond_its_bounds(monkeypatch):
    monkeypatch.setattr(error_counts, "MAX_SHAPES", 30)
    counted = count([*NAMES, "aa"])
    assert (len(counted.causes()), counted.unsorted) == (30, 34)
    assert counted.listed(2) == ([("aa", 2), ("ab", 1)], 62)
