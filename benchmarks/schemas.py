"""``python -m benchmarks schemas``: what a schema costs a broker.

One local broker. Batches of 100 B records go in turn to a topic without a schema, and to one with a union of
two types. The other figures time the longest steps that a broker cannot interrupt, in this process. All
figures are processor time.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator, Sequence
from functools import partial

import msgspec

import holdfast
from benchmarks.harness import Row, calibration, local_cluster, pids_of, report
from benchmarks.options import Option, parse_options
from benchmarks.usage import processor_seconds
from holdfast.schemas.cost import MAX_STEPS, MAX_SUBSCHEMAS
from holdfast.schemas.documents import to_text
from holdfast.schemas.validator import Validator


class Placed(msgspec.Struct, tag="placed"):
    id: int
    customer: str
    cents: int
    currency: str
    gift: bool


class Cancelled(msgspec.Struct, tag="cancelled"):
    id: int


VALUE = msgspec.json.encode(Placed(123_456, "customer-00017", 12_900, "EUR", False))
#: Each entry has the schema of a list's items, and one such item.
COSTLY = {
    "empty lists": ({"type": "array"}, b"[]"),
    "small objects": ({"properties": {"a": {"type": "integer"}}}, b'{"a":1}'),
    "times": ({"format": "date-time"}, b'"2026-01-02T03:04:05Z"'),
    "multiples": ({"multipleOf": 0.01}, b"12.34"),
    "huge multiples": ({"multipleOf": 0.01}, b"1.2345e300"),
    "a union of 200": ({"anyOf": [{"required": [f"f{n}"]} for n in range(200)]}, b'{"f199":1}'),
    "100 patterns": (
        {"allOf": [{"pattern": f"^[a-z]+({n})?$"} for n in range(100)]},
        b'"' + b"a" * 999 + b'"',
    ),
}


def added_cost(bus: holdfast.SyncClient, pid: int, records: int, rounds: int) -> Row:
    """Compare the broker's processor time with a schema and without."""
    for topic in ("plain", "typed"):
        bus.create_topic(topic)
    bus.set_schema("typed", Placed | Cancelled)

    def microseconds(topic: str) -> float:
        before = processor_seconds(pid)
        bus.publish_many(topic, [VALUE] * records)
        return (processor_seconds(pid) - before) / records * 1e6

    added = [microseconds("typed") - microseconds("plain") for _ in range(rounds + 1)][1:]
    return Row.median("added cost of a record", added, "µs")


def longest_steps(rounds: int) -> Iterator[Row]:
    """Time the largest values that costly schemas admit, and the compilation of a schema at the limit."""

    def timed(name: str, step: Callable[[], object]) -> Row:
        taken = []
        for _ in range(rounds):
            before = time.process_time()
            step()
            taken.append(1_000 * (time.process_time() - before))
        return Row.median(name, taken, "ms")

    for name, (schema, item) in COSTLY.items():
        validator = Validator(to_text({"items": schema}))
        count = 99 * MAX_STEPS // validator.cost.steps((item + b",") * 100, 0)
        value = b"[" + b",".join([item] * count) + b"]"
        assert count
        assert validator.check(value) is None
        yield timed(f"the largest value: {name}", partial(validator.check, value))
    union = Validator(to_text({"anyOf": [{"items": {"required": list("abcdefghij")}}, {"type": "null"}]}))
    values = (msgspec.json.encode([{}] * count) for count in range(1_000, 0, -10))
    value = next(each for each in values if (found := union.check(each)) and found.path)
    yield timed("explaining the most errors", partial(union.check, value))
    fields = {str(number): {"type": "string"} for number in range(MAX_SUBSCHEMAS - 1)}
    yield timed("compiling the largest schema", partial(Validator, to_text({"properties": fields})))


OPTIONS = (
    Option("--records", 200_000, quick=200, help="of each round and topic"),
    Option("--rounds", 5, quick=1),
)


def main(arguments: Sequence[str] | None = None) -> None:
    options = parse_options(__doc__, OPTIONS, arguments)
    with local_cluster(1) as cluster, holdfast.connect_sync(cluster.endpoints) as bus:
        print(calibration())
        added = added_cost(bus, pids_of(cluster)[0], options.records, options.rounds)
    report([added, *longest_steps(options.rounds)])
