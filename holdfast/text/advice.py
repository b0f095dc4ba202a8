"""Words the advice that both a broker's log and the cluster's status give."""

from __future__ import annotations

from collections.abc import Set


def lost_majority_advice(emptied: Set[str], voters: Set[str]) -> str:
    """Return what to do when so many voters have lost their data that the others are no majority."""
    lost, kept = (", ".join(sorted(names)) for names in (emptied, voters - emptied))
    # Every majority includes a broker of any half, so half of the voters have every commit between them.
    records = "keeps all records" if len(emptied) * 2 <= len(voters) else "may lose the newest records"
    where = kept if len(voters - emptied) == 1 else "the broker with the longest log"
    return (
        f"{lost} started on an empty or old data directory, and the only copy of the records is on {kept}, "
        f"which is no majority. First try to mount the volume of {lost} and to start again on it. If the "
        f"data is lost, stop all brokers and run `holdfast recover` on {where}. A recovery {records}, and "
        "begins a new history"
    )
