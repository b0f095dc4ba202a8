"""Turns the answers of all brokers into what ``holdfast cluster status`` says: the table, and what to do."""

from __future__ import annotations

from holdfast.client.model.cluster_health import Node, StatusView, health_fault
from holdfast.cluster.configuration import short_id
from holdfast.text.plain_text import readable
from holdfast.text.sizes import human_bytes

_COLUMNS = [
    "NODE",
    "ADDRESS",
    "ROLE",
    "TERM",
    "COMMIT",
    "APPLIED",
    "LAG",
    "DATA",
    "WRITES",
    "RELEASE",
    "HISTORY",
]


def status_table(view: StatusView) -> tuple[list[str], list[list[object]]]:
    """Return the columns, and one row for each broker."""
    return _COLUMNS, [_row(node) for node in view.nodes]


def failures_line(may_fail: int) -> str:
    """Return the line that says how many more brokers may fail."""
    if may_fail == 0:
        return "0 more brokers may fail: the next failure stops writes"
    return f"{may_fail} more {'broker' if may_fail == 1 else 'brokers'} may fail"


def vacuum_line(view: StatusView) -> str:
    """Return the line that names the brokers that need a vacuum; empty: none does."""
    names = ", ".join(node.node_id for node in view.nodes if node.status and node.status.needs_vacuum)
    return names and f"the files of {names} may hold bytes of erased records; `holdfast vacuum` removes them"


def check_health(view: StatusView) -> None:
    """Check that the brokers are one cluster with a leader.

    Raises:
        FailedPreconditionError: brokers have different histories.
        NoLeaderError: no broker knows a leader.
    """
    if (fault := health_fault(view)) is not None:
        raise fault


def _row(node: Node) -> list[object]:
    answer = node.status
    if answer is None:
        return [node.node_id, node.address, f"unreachable: {node.problem}", *[""] * (len(_COLUMNS) - 3)]
    # Without a leader nobody takes writes; only with one is it the lack of capacity.
    refused = "no: full" if answer.leader_id else "no: no leader"
    return [
        node.node_id,
        node.address,
        node.role,
        answer.term,
        answer.commit_index,
        answer.applied_index,
        "" if node.lag is None else node.lag,
        f"{human_bytes(answer.data_bytes)} of {human_bytes(answer.quota_bytes)}",
        "yes" if answer.accepting_writes else refused,
        readable(answer.version.encode()) or "-",
        short_id(answer.history) or "-",
    ]
