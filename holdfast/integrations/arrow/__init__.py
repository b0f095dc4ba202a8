"""Reads replays as Apache Arrow, for pandas, Polars, DuckDB and Parquet."""

from __future__ import annotations

from holdfast.integrations.extras import needs_extra

with needs_extra("arrow"):
    from holdfast.integrations.arrow.scans import Scan, scan

__all__ = ["Scan", "scan"]
