"""Batches that are cut, and headers that are read, without message objects: protobuf is the judge."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from holdfast.codec.wire_format import varint
from holdfast.errors import MalformedBatchError
from holdfast.records import BatchCutter, check_batch, decode_batch, encode_batch
from holdfast.v1.records_pb2 import Header, RecordBatch, RecordHeaders, Records

from .kit import HEADERS, TIMES, envelope

VALUES = st.binary(max_size=4) | st.sampled_from([b"v" * size for size in (127, 128, 16_383, 16_384)])
ROWS = st.lists(
    st.tuples(VALUES, st.binary(max_size=2), st.just(0) | TIMES, HEADERS), min_size=1, max_size=20
)


@pytest.fixture(autouse=True, scope="module", params=[2, 8], ids=["together", "one by one"])
def _both_ways(request):
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("holdfast.codec.header_column._MANY", request.param)
        yield


def headers_by_protobuf(payload):
    records = Records.FromString(payload)
    found = {entry.index: tuple((one.name, one.value) for one in entry.headers) for entry in records.headers}
    return [found.get(index, ()) for index in range(len(records.values))]


@given(ROWS, st.data())
def test_a_cut_has_the_records_of_its_range(rows, data) -> None:
    first = data.draw(st.integers(0, len(rows) - 1))
    end = data.draw(st.integers(first + 1, len(rows)))
    cut = BatchCutter(decode_batch(encode_batch(*map(list, zip(*rows, strict=True))))).cut(first, end)
    assert check_batch(cut).count == end - first
    batch, headers = decode_batch(cut), headers_by_protobuf(RecordBatch.FromString(cut).records)
    found = zip(batch.values, batch.keys, batch.timestamps_us, map(list, headers), strict=True)
    assert list(found) == rows[first:end]


@pytest.mark.parametrize("step", [0, 1], ids=["even", "uneven"])
@pytest.mark.parametrize(("first", "end"), [(0, 1), (3, 7), (9, 10)])
def test_values_that_are_read_in_place_are_cut_in_place(step, first, end) -> None:
    values = [bytes([index]) * (5_000 + step * index) for index in range(10)]
    cut = BatchCutter(decode_batch(encode_batch(values, [b"key"] * 10))).cut(first, end)
    assert decode_batch(cut).values == values[first:end]


def test_a_long_batch_keeps_the_headers_of_each_record() -> None:
    headers = [(("n", b"%d" % (index // 2)),) for index in range(20_000)]
    batch = decode_batch(encode_batch([b""] * len(headers), None, None, headers))
    assert batch.headers == headers
    assert decode_batch(BatchCutter(batch).cut(100, 17_000)).headers == headers[100:17_000]


#: What another encoder may write into an entry, in any order.
FIELDS = st.one_of(
    st.integers(0, 4).map(lambda index: b"\x08" + varint(index)),
    st.builds(Header, name=st.sampled_from(["", "a"]), value=st.sampled_from([b"", b"\x08\x01"])).map(
        lambda header: RecordHeaders(headers=[header]).SerializeToString()
    ),
    # A padded index, an index of the wrong wire type, an unknown field.
    st.sampled_from([b"\x08\x82\x00", b"\x0a\x01\x03", b"\x18\x01"]),
)


@given(st.lists(st.lists(FIELDS, max_size=4).map(b"".join), min_size=1, max_size=3))
def test_headers_of_any_encoder_are_read_as_protobuf_reads_them(entries) -> None:
    payload = b"\x0a\x00" * 4 + b"".join(b"\x2a" + varint(len(entry)) + entry for entry in entries)
    data = envelope(payload, count=4)
    indexes = [entry.index for entry in Records.FromString(payload).headers]
    if indexes != sorted(set(indexes)) or indexes[-1] >= 4:
        for read in (check_batch, decode_batch):
            with pytest.raises(MalformedBatchError, match="must ascend"):
                read(data)
        return
    check_batch(data)
    assert decode_batch(data).headers == headers_by_protobuf(payload)
    assert decode_batch(BatchCutter(decode_batch(data)).cut(1, 4)).headers == headers_by_protobuf(payload)[1:]


#: Few names and values make records share headers. The longer ones look like the header that ends a body.
NAMES = st.sampled_from(["a", "é", "\x12\x04\n\0\x12\0"])
FILLED = st.tuples(NAMES, st.binary(min_size=1, max_size=2) | st.just(b"\x12\x04\n\0\x12\0"))
ANY = FILLED | st.tuples(NAMES | st.just(""), st.sampled_from([b"", b"v"]))


@given(st.sampled_from([FILLED, ANY]), st.integers(0, 3), st.integers(0, 2), st.data())
def test_records_with_any_number_of_headers_keep_them(header, fewest, more, data) -> None:
    of_record = st.lists(header, min_size=fewest, max_size=fewest + more).map(tuple)
    headers = data.draw(st.lists(of_record, min_size=2, max_size=12))
    assert decode_batch(encode_batch([b""] * len(headers), None, None, headers)).headers == headers


@pytest.mark.parametrize("counts", [[1], [3], [1, 3], [2, 1, 3]])
def test_several_headers_are_decoded_without_a_message_for_each(counts, monkeypatch) -> None:
    monkeypatch.setattr("holdfast.codec.header_column._pair", None)
    headers = [tuple((name, b"%d" % at) for name in "abc"[: counts[at % len(counts)]]) for at in range(12)]
    assert decode_batch(encode_batch([b""] * 12, None, None, headers)).headers == headers
