"""The reasons of errors that clients in other languages go by."""

from __future__ import annotations

import re
from pathlib import Path

from holdfast.errors import BY_REASON

REFERENCE = Path(__file__).resolve().parents[2] / "docs" / "reference"


def test_every_reason_is_listed_with_its_code_and_whether_to_retry() -> None:
    listed = re.findall(r"\| `(\w+)` \| `(\w+)` \| (yes|no) \|", (REFERENCE / "errors.md").read_text())
    known = {(reason, kind.code, "yes" if kind.retriable else "no") for reason, kind in BY_REASON.items()}
    assert set(listed) == known


def test_the_reasons_whose_metadata_is_described_exist() -> None:
    table = (REFERENCE / "grpc.md").read_text().partition("| reason | metadata |")[2]
    reasons = set(re.findall(r"`([A-Z_]+)`", table))
    assert reasons
    assert reasons <= set(BY_REASON)
