"""``python -m benchmarks conditions``: measures the processor time that a condition takes for one record.

Each figure includes building the ``Subject``. Beside it stands the same test, written by hand in Python.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence

import msgspec

from benchmarks.options import Option, parse_options
from holdfast.conditions import Condition, Subject

ROUNDS = 9
HEADERS = (("traceparent", b"00-" + b"a" * 32 + b"-" + b"b" * 16 + b"-01"), ("region", b"eu"))
LINES = [{"article": f"article-{number:04}", "count": number, "note": "x" * 48} for number in range(10)]
VALUE = msgspec.json.encode({"customer": "c" * 55, "lines": LINES, "cents": 12_500})
BY_HAND: dict[str, Callable[[Subject], bool]] = {
    "headers.region == 'eu'": lambda subject: dict(subject.headers)["region"] == b"eu",
    "json.cents >= 10000": lambda subject: bool(msgspec.json.decode(subject.value)["cents"] >= 10_000),
}


def microseconds(test: Callable[[Subject], bool], records: int) -> float:
    """Return the processor time for one record in the fastest round."""
    rounds = []
    for _ in range(ROUNDS):
        start = time.process_time()
        matched = sum(test(Subject("orders", b"ada", VALUE, HEADERS, 0)) for _ in range(records))
        rounds.append(time.process_time() - start)
        if matched != records:
            raise SystemExit(f"only {matched} of {records} records matched")
    return min(rounds) / records * 1e6


OPTIONS = (Option("--records", 20_000, quick=200),)


def main(arguments: Sequence[str] | None = None) -> None:
    """Print a line for each condition."""
    options = parse_options(__doc__, OPTIONS, arguments)
    print(f"values of {len(VALUE)} bytes")
    for text, by_hand in BY_HAND.items():
        compiled, plain = (
            microseconds(Condition(text).test, options.records),
            microseconds(by_hand, options.records),
        )
        print(f"{text:24} {compiled:5.2f} µs, {compiled / plain:.2f} times the test by hand ({plain:.2f} µs)")


if __name__ == "__main__":
    main()
