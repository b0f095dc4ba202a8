"""Turns the answers of all brokers into what ``holdfast cluster status`` says: the table, and what to do."""

from __future__ import annotations

from collections.abc import Iterable

from holdfast.cli.output import human_bytes, readable
from holdfast.cli.overview import Node, StatusView
from holdfast.cluster.configuration import short_id
from holdfast.errors import FailedPreconditionError, NoLeaderError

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


def check_health(view: StatusView) -> None:
    """Check that the brokers are one cluster with a leader.

    Raises:
        FailedPreconditionError: brokers have different histories.
        NoLeaderError: no broker knows a leader.
    """
    if view.strangers:
        raise FailedPreconditionError(
            f"{view.leader_id} and {', '.join(view.strangers)} lead clusters of their own; each takes "
            "records that the other lacks: stop the brokers of one, empty their data directories, start them "
            "with --join and add them to the other",
        )
    if any(node.foreign for node in view.nodes):
        foreign = _names(node for node in view.nodes if node.foreign)
        others = _names(node for node in view.nodes if not node.foreign)
        raise FailedPreconditionError(
            f"the history of {foreign} is not that of the leader {view.leader_id}, and nothing is replicated "
            f"between them. If {others} started on empty data directories, the only copy of the earlier "
            f"records is on {foreign}: stop {others} and start them on their old disks, or stop all brokers "
            f"and run `holdfast recover` on the data directory of {foreign}. To keep the leader's history "
            f"instead, move the data directory of {foreign} away and start again on an empty one"
        )
    if view.leader_id is None:
        raise NoLeaderError(f"no leader is known: {_why_no_leader(view)}")


def _why_no_leader(view: StatusView) -> str:
    answers = [node.status for node in view.nodes if node.status is not None]
    empty = [
        node for node in view.nodes if node.role == "joining" and node.status and not node.status.history
    ]
    with_data = [
        node for node in view.nodes if node.status and node.status.history and not node.status.joining
    ]
    if with_data and len(empty) * 2 >= len(view.nodes):
        return (
            f"{_names(empty)} started on empty data directories, and the only copy of the records is on "
            f"{_names(with_data)}. Start them on their old disks, or go on with `holdfast recover`"
        )
    if any(status.waits_for_founding for status in answers):
        return (
            "the brokers are empty, and auto_found is off. If the cluster is new, run "
            "`holdfast cluster found`; if it is not, check that their disks are mounted"
        )
    question = "is a majority of the brokers running?"
    if waiting := _names(node for node in view.nodes if node.role == "waiting"):
        return f"{question}; {waiting} waits to be added: `holdfast cluster add … --endpoint MEMBER`"
    if joining := _names(node for node in view.nodes if node.role == "joining"):
        return f"{question}; {joining} may not vote before all the others have answered"
    return question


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


def _names(nodes: Iterable[Node]) -> str:
    return ", ".join(node.node_id for node in nodes)
