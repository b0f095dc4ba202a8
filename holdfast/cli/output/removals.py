"""Words what `erase` and `withdraw` both report."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING

from holdfast.text.sizes import counted

if TYPE_CHECKING:
    from holdfast import Erased, Withdrawal


def holding_groups(done: Erased | Withdrawal) -> Iterator[str]:
    """Yield a line for each group that may still handle removed records."""
    names = [f"group {name}" for name in done.holding_groups]
    if done.hidden_groups:
        names.append(f"{counted(done.hidden_groups, 'group')} for which you have no grant")
    for name in names:
        yield f"{name} may still handle records that a worker has begun, or has not given back"
