"""What a client tells brokers of the traces that its records belong to."""

from __future__ import annotations

from holdfast.client.telemetry.record_traces import traces_of

STATE = ("tracestate", b"vendor=x")


def headers(number: int, flags: str = "01", *more: tuple[str, bytes]) -> tuple[tuple[str, bytes], ...]:
    return (("traceparent", f"00-{number:032x}-{number:016x}-{flags}".encode()), *more)


def test_sampled_records_are_named_by_their_place() -> None:
    many = headers(3)
    found = traces_of(
        {
            0: (("a", b"b"),),
            1: headers(1, "01", STATE),
            4: headers(2, "00"),
            5: many,
            6: many,
            7: many,
            8: headers(4, "00"),
            9: (("traceparent", b"mine"),),
        },
        partition=7,
    )
    assert [(each.partition, each.index, each.count) for each in found] == [(7, 1, 1), (7, 5, 3)]
    assert [each.tracestate for each in found] == ["vendor=x", ""]
    assert found[0].traceparent == headers(1)[0][1].decode()


def test_neighbours_in_one_trace_are_named_by_the_first() -> None:
    """Each has a span of its own, and the broker makes one for all."""
    spans = [(("traceparent", f"00-{7:032x}-{number:016x}-01".encode()),) for number in range(1, 6)]
    found = traces_of({0: spans[0], 1: spans[1], 2: headers(8), 3: spans[2], 5: spans[3], 6: spans[4]})
    assert [(each.index, each.count) for each in found] == [(0, 2), (2, 1), (3, 1), (5, 2)]
    assert found[0].traceparent == spans[0][0][1].decode()


def test_they_are_bounded() -> None:
    assert len(traces_of({at: headers(at + 1) for at in range(1_000)})) == 64
