"""Dead letters as records: what is in them, that nothing is left out, and reading them back."""

from __future__ import annotations

import json

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from holdfast import headers as names
from holdfast.cluster.delivery.dead_letters import record_format as dead_letters
from holdfast.cluster.delivery.dead_letters.record_format import Death, Plain, make, read, redriven
from holdfast.errors import RecordTooLargeError
from holdfast.records import check_batch, decode_batch, partition_for
from holdfast.storage.retries import cut

T0 = 1_700_000_000_000_000
DEATH = Death(
    group="billing",
    topic="orders",
    partition=3,
    offset=41,
    append_time_us=T0,
    attempts=5,
    first_failed_us=T0 + 10,
    generation=77,
    errors=((T0 + 10, "db down"), (T0 + 20, "schlägt fehl")),
)
RECORD = Plain(b"k", b"value", 7, (("traceparent", b"00-ab-cd-01"), ("h", b"1"), ("h", b"2")))


def test_a_dead_letter_is_the_record_and_why_it_died() -> None:
    letter = make(RECORD, DEATH)
    assert (letter.key, letter.value, letter.timestamp_us) == (b"k", b"value", 7)
    assert letter.headers[:3] == RECORD.headers, "trace and headers of the user stay in front"
    held = {name: value.decode() for name, value in letter.headers[3:]}
    assert json.loads(held.pop(names.DEAD_ERRORS)) == [[T0 + 10, "db down"], [T0 + 20, "schlägt fehl"]]
    assert held == {
        "holdfast-dead-group": "billing",
        "holdfast-dead-topic": "orders",
        "holdfast-dead-partition": "3",
        "holdfast-dead-offset": "41",
        "holdfast-dead-append-us": str(T0),
        "holdfast-dead-attempts": "5",
        "holdfast-dead-first-us": str(T0 + 10),
        "holdfast-dead-generation": "77",
        "holdfast-dead-redrives": "0",
    }
    back = read(letter)
    assert back.death == DEATH
    assert back.record == RECORD
    assert back.redrives == 0


AT_THE_LIMITS = {
    "headers": Plain(b"", b"v", 7, tuple((f"h{n}", b"x") for n in range(64))),
    "header bytes": Plain(b"", b"v", 7, (("h", bytes((16 << 10) - 1)),)),
    "record bytes": Plain(b"k", bytes((1 << 20) - 3), 7, (("h", b"x"),)),
}
LONGEST = msgspec.structs.replace(DEATH, group="g" * 249, topic="t" * 249, errors=((T0, "\x01" * 200),) * 5)


def check(record: Plain) -> None:
    check_batch(dead_letters.append_op(1, [(0, record)])[1][0])


@pytest.mark.parametrize("limit", AT_THE_LIMITS)
def test_a_record_at_a_limit_stays_whole_and_within_it_through_redrives(limit: str) -> None:
    record = original = AT_THE_LIMITS[limit]
    for _ in range(3):
        check(make(make(record, DEATH), LONGEST, into="d" * 249))
        letter = make(record, LONGEST)
        assert read(letter).death == LONGEST
        check(letter)  # so that an export of dead letters can be imported
        record = redriven(read(letter), for_group=True)
        check(record)
        assert tuple(pair for pair in record.headers if not pair[0].startswith(names.OWN)) == original.headers
    with pytest.raises(RecordTooLargeError):
        check(msgspec.structs.replace(record, headers=(*record.headers, ("x", b""))))


@pytest.mark.parametrize("limit", AT_THE_LIMITS)
def test_the_allowance_for_own_headers_is_bounded(limit: str) -> None:
    record = AT_THE_LIMITS[limit]
    more = (("holdfast-x", b""),) * 33 if limit == "headers" else (("holdfast-x", bytes(16 << 10)),)
    with pytest.raises(RecordTooLargeError):
        check(msgspec.structs.replace(record, headers=(*record.headers, *more)))


def test_forged_dead_letter_headers_are_replaced() -> None:
    forged = Plain(
        b"", b"v", 7, ((names.DEAD_GROUP, b"other"), (names.DEAD_OFFSET, b"-1"), (names.DEAD_REDRIVES, b"9"))
    )
    back = read(make(forged, DEATH))
    assert back.death == DEATH
    assert back.redrives == 0
    assert back.record.headers == ()


def test_malformed_headers_are_left_out() -> None:
    for name, value in (
        (names.DEAD_OFFSET, b"-5"),
        (names.DEAD_OFFSET, b"1" * 40),
        (names.DEAD_OFFSET, "٣".encode()),
        (names.DEAD_ATTEMPTS, b"many"),
        (names.DEAD_ERRORS, b"{"),
        (names.DEAD_ERRORS, b'[["x", 1]]'),
        (names.DEAD_ERRORS, b"\xff"),
        (names.DEAD_GROUP, b"\xff\xfe"),
    ):
        back = read(Plain(b"", b"v", 7, ((name, value),)))
        assert back.death.offset == 0
        assert back.death.errors == ()
        assert back.record.headers == ()


def test_a_record_that_is_no_dead_letter_has_no_group() -> None:
    back = read(RECORD)
    assert back.death.group == ""
    assert back.record == RECORD


def test_a_redriven_record_names_its_origin_and_its_group() -> None:
    once = redriven(read(make(RECORD, DEATH)), for_group=True)
    assert (once.key, once.value, once.timestamp_us) == (b"k", b"value", 7)
    assert once.headers[:3] == RECORD.headers
    assert dict(once.headers[3:]) == {
        "holdfast-redrive-target": b"orders",
        "holdfast-redrive-group": b"billing",
        "holdfast-redrive-topic": b"orders",
        "holdfast-redrive-partition": b"3",
        "holdfast-redrive-offset": b"41",
        "holdfast-redrive-append-us": str(T0).encode(),
        "holdfast-redrive-count": b"1",
        "holdfast-redrive-keeps-key": b"",
    }
    again = Death(
        group="billing",
        topic="orders",
        partition=3,
        offset=99,
        append_time_us=T0 + 1000,
        attempts=5,
        first_failed_us=T0 + 2000,
    )
    letter = read(make(once, again))
    assert letter.redrives == 1
    assert letter.death.offset == 99, "a dead letter says which record died"
    twice = redriven(letter, for_group=True)
    held = dict(twice.headers[3:])
    assert held[names.REDRIVE_OFFSET] == b"41", "a redriven record which one it is at heart"
    assert held[names.REDRIVE_COUNT] == b"2"
    assert dead_letters.failed_record_id(once.headers) == ("orders", 3, 41, T0)
    assert dead_letters.failed_record_id(twice.headers) == ("orders", 3, 99, T0 + 1000)
    elsewhere = redriven(letter, for_group=False)
    assert names.REDRIVE_GROUP not in dict(elsewhere.headers)
    assert dead_letters.redrives_of(elsewhere.headers) == 2


def test_a_dead_letters_partition_follows_its_key_or_its_source_partition() -> None:
    assert dead_letters.partition_of(Plain(b"k", b"", 0), 5, 4) == partition_for(b"k", 4)
    assert dead_letters.partition_of(Plain(b"", b"", 0), 5, 4) == 1


def test_an_append_of_dead_letters_passes_the_checks_for_client_batches() -> None:
    records = [Plain(b"k%d" % n, b"v%d" % n, 10 * n, (("h", b"%d" % n),)) for n in range(5)]
    op, batches = dead_letters.append_op(9, [(n % 2, record) for n, record in enumerate(records)])
    assert op.topic_id == 9
    assert [(each.partition, each.count, each.length) for each in op.batches] == [
        (0, 3, len(batches[0])),
        (1, 2, len(batches[1])),
    ]
    for facts, batch in zip(op.batches, batches, strict=True):
        checked = check_batch(batch)
        assert checked.count == facts.count
        assert checked.min_timestamp_us == facts.min_timestamp_us
        assert checked.max_timestamp_us == facts.max_timestamp_us
    decoded = decode_batch(batches[0])
    assert [dead_letters.column(decoded, at) for at in range(3)] == records[::2]


HEADER = st.tuples(st.text(max_size=30), st.binary(max_size=200))
RECORDS = st.builds(
    Plain,
    st.binary(max_size=20),
    st.binary(max_size=500),
    st.integers(-(1 << 62), 1 << 62),
    st.lists(HEADER, max_size=70).map(tuple),
)
DEATHS = st.builds(
    Death,
    group=st.text(min_size=1, max_size=20),
    topic=st.text(min_size=1, max_size=20),
    partition=st.integers(0, 1023),
    offset=st.integers(0, 1 << 62),
    append_time_us=st.integers(0, 1 << 62),
    attempts=st.integers(0, 1000),
    first_failed_us=st.integers(0, 1 << 62),
    generation=st.integers(0, 1 << 62),
    errors=st.lists(st.tuples(st.integers(0, 1 << 62), st.text(max_size=300)), max_size=8).map(tuple),
)


@given(RECORDS, DEATHS)
def test_any_record_round_trips_through_a_dead_letter(record: Plain, death: Death) -> None:
    back = read(make(record, death))
    assert back.record == record
    assert back.death == msgspec.structs.replace(
        death, errors=tuple((at, cut(e)) for at, e in death.errors[-5:])
    )
