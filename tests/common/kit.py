"""Builds batches, and generates their headers and times."""

from __future__ import annotations

import google_crc32c
from hypothesis import strategies as st

from holdfast.v1 import records_pb2

TIMES = st.integers(min_value=0, max_value=(1 << 62) - 1)
HEADERS = st.lists(st.tuples(st.text(max_size=8), st.binary(max_size=8)), max_size=3)


def envelope(payload: bytes, *, count: int = 1, compression: int = 0, crc: int | None = None) -> bytes:
    batch = records_pb2.RecordBatch(count=count, records=payload)
    batch.compression = compression  # type: ignore[assignment]  # also numbers that are not defined
    batch.crc32c = google_crc32c.value(payload) if crc is None else crc
    return batch.SerializeToString()
