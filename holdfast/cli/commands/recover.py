"""``holdfast recover``: go on from one broker when the others are lost for good."""

from __future__ import annotations

import getpass
import os
import sys
from pathlib import Path
from typing import Annotated

import typer

from holdfast.cli.framework.options import Json
from holdfast.common.portability import require_broker_system


def recover(
    data_dir: Annotated[
        Path, typer.Argument(metavar="DIR", help="The data directory of the surviving broker.")
    ],
    yes: Annotated[bool, typer.Option("--yes", "-y", help="Do not ask for confirmation.")] = False,
    as_json: Json = False,
) -> None:
    """Turn a stopped broker into a new cluster after the majority is lost.

    The command first shows what may be lost. If several brokers survived, use the one with the longest log.
    Start the other brokers with `holdfast serve --join` on empty data directories, then add them with
    `holdfast cluster add`.
    """
    require_broker_system("a recovery")
    import secrets
    import time

    from holdfast.cli.output.printing import note, print_result
    from holdfast.cluster.configuration import Member
    from holdfast.cluster.recovery import examine
    from holdfast.cluster.recovery import recover as go_on
    from holdfast.rpc.access.audit import AuditEvent, append_offline
    from holdfast.storage.identity import open_existing

    with open_existing(data_dir) as (store, cluster_id, node_id):
        with store.read() as reader:
            found = examine(reader, node_id)
        others = [member for member in found.members if member != node_id]
        members = ", ".join(found.members) or node_id
        note(f"{data_dir}: {node_id} of cluster {cluster_id}, whose members were {members}")
        note(
            f"its log ends at entry {found.last_index}; any later entries that other brokers "
            "acknowledged are lost"
        )
        if found.last_index > found.committed_index:
            doubtful = found.last_index - found.committed_index
            note(f"the last {doubtful} of its entries may never have been acknowledged; they are kept")
        if found.learner:
            note(f"{node_id} did not vote: a voting broker may have more data")
        if others:
            note(f"do not start {', '.join(others)} again on the old data")
        if not yes and not _agrees():
            raise typer.Exit(1)
        writer = store.writer()
        go_on(writer, Member(node_id, directory=secrets.token_bytes(16)), secrets.token_bytes(16))
        facts = {"user": _system_user(), "members": found.members, "last_index": found.last_index}
        append_offline(writer, AuditEvent("recover", "cluster", facts), node_id, time.time_ns() // 1000)
        store.commit()
    print_result(
        f"{node_id} is a cluster of its own now: start it without `members`",
        {"node_id": node_id, "cluster_id": cluster_id, "last_index": found.last_index, "removed": others},
        as_json=as_json,
    )


def _system_user() -> str:
    """Return the account that runs the command; a container's user may have only a number."""
    try:
        return getpass.getuser()
    except (KeyError, OSError):
        if sys.platform == "win32":
            raise
        return str(os.getuid())


def _agrees() -> bool:
    if not sys.stdin.isatty():
        raise typer.BadParameter("there is no terminal for a confirmation; add --yes.", param_hint="'--yes'")
    return typer.confirm("Continue with only this broker?", err=True)
