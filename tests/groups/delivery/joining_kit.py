"""Makes small batches of every shape, and reads a partition record by record."""

from holdfast.cluster.commands import encode_op
from holdfast.cluster.delivery.log.reading import PartitionRef, read_step
from holdfast.common.redrives import MARK
from holdfast.records import Compression, check_batch, decode_batch, encode_batch
from holdfast.storage.damage import DamagedRowError
from holdfast.v1 import log_pb2

REF = PartitionRef("t", 1, 0)
UNLIMITED = {"stop": None, "max_bytes": 1 << 30, "max_records": 1 << 30, "max_rows": 1 << 30}


def random_batch(rng, variety):
    """Return a batch; each of its traits is unusual with the probability ``variety``."""

    def either(usual, *others):
        return rng.choice(others) if rng.random() < variety else usual

    records = range(either(1, 2, 3, 16, 17))
    return encode_batch(
        [rng.randbytes(either(9, 0, 0, 110, 120, 300, 4_080)) for _ in records],
        [either(b"k", b"") for _ in records],
        [either(rng.randrange(100), 0, -(1 << 63), (1 << 63) - 1) for _ in records],
        [either([("a", b"%d" % n)], (), (), [("", b""), ("a", b"")], [("b", MARK)]) for n in records],
        either(Compression.NONE, Compression.NONE, Compression.ZSTD),
    )


def append_of(data, partition=0):
    """Frame an operation that appends a batch to the topic of ``REF``."""
    facts, op = check_batch(data), log_pb2.AppendOp(topic_id=REF.topic_id)
    op.batches.add(
        partition=partition,
        count=facts.count,
        length=len(data),
        min_timestamp_us=facts.min_timestamp_us,
        max_timestamp_us=facts.max_timestamp_us,
    )
    return encode_op(log_pb2.Op(append=op), [data])


def fields(batch, at):
    return batch.keys[at], batch.values[at], batch.timestamps_us[at], batch.headers[at]


def read(reader, offset, **options):
    """Return the records from an offset on, and last the damaged row that ended the read."""
    found = []
    while True:
        try:
            step = read_step(reader, REF, offset, **options)
        except DamagedRowError as error:
            return [*found, (error.table, error.key, str(error))]
        assert step.rows <= options["max_rows"]
        assert step.records <= options["max_records"]
        for item in step.slices:
            batch, base = decode_batch(item.data), item.row.base_offset
            deltas = item.append_deltas_us() or [0] * batch.count
            assert not (item.joined and MARK in item.data), "groups judge redriven copies by their own rows"
            for at in range(item.first - base, item.last + 1 - base):
                if item.row.is_removed(base + at):
                    assert options["with_blanks"]
                    assert not any((batch.keys[at], batch.values[at], batch.headers[at]))
                    continue
                found.append((base + at, item.row.append_time_us + deltas[at], *fields(batch, at)))
        if step.finished or step.next_offset == offset:
            return found
        offset = step.next_offset
