"""Makes a stopped standby the cluster, after the active site was lost.

A promotion is a recovery (``recovery.py``) whose new history names its parent. So the other standbys can
follow it, earlier cuts stay valid, and the old site is fenced (``raft/membership/succession.py``).
"""

from __future__ import annotations

from dataclasses import dataclass, replace

from holdfast.cluster.commands import entry_time_us
from holdfast.cluster.configuration import MAX_MEMBERS, MAX_PARENTS, Configuration, Member, Parent
from holdfast.cluster.recovery import append_history
from holdfast.errors import FailedPreconditionError
from holdfast.storage import configuration, delayed, incarnation, journal
from holdfast.storage.port import Reader, Writer
from holdfast.v1 import log_pb2


@dataclass(frozen=True, slots=True)
class Promotion:
    """Describes what promoting one data directory would do.

    Attributes:
        siblings: the other standbys, which stay members.
        lost: the brokers of the lost site.
        time_us: when the leader appended the last operation that this directory has; 0: it has none.
    """

    before: Configuration
    parent: Parent
    own: Member
    siblings: tuple[Member, ...]
    lost: tuple[Member, ...]
    time_us: int


def plan(r: Reader, node_id: str) -> Promotion:
    """Plan the promotion of a data directory. During a switch, a broker of either site can be promoted.

    Raises:
        FailedPreconditionError: the directory is not that of a standby.
    """
    if (successor := read_successor(r)).fenced:
        raise FailedPreconditionError(explain_fence(node_id, successor))
    notes, directory = configuration.read_notes(r), incarnation.read(r)
    before = Configuration.decode(notes[-1].content) if notes else Configuration(())
    if successor.history not in (b"", before.history):
        raise FailedPreconditionError(
            f"{successor.parents[-1].node_id} was promoted already; start {node_id} as it is, and it "
            "follows. If that broker is lost too, run `holdfast recover` without --promote"
        )
    own = before.member(node_id)
    if own is None or directory is None or own.directory != directory.directory:
        raise FailedPreconditionError(
            f"{node_id} has not finished copying the data of a cluster; promote another standby, or restore "
            "a backup"
        )
    lost_sites = {member.site for member in before.members if member.votes} - {own.site}
    if not lost_sites:
        raise FailedPreconditionError(
            f"{node_id} is no standby, because its own site is the active one. If it was promoted already, "
            "start it. If its site has lost the majority, run `holdfast recover` without --promote"
        )
    meta = journal.read_meta(r)
    parent = Parent(
        history=before.history,
        commit_index=max(meta.commit_index, meta.applied_index),
        last_index=meta.last_index,
        last_term=journal.verified_term(r, meta.last_index) or 0,
        last_delayed=delayed.last_number(r),
        node_id=node_id,
        directory=directory.directory,
        starts=directory.starts,
        lost_sites=tuple(sorted(lost_sites)),
    )
    lost = tuple(member for member in before.members if member.site in lost_sites)
    siblings = tuple(member for member in before.members if member != own and member not in lost)
    return Promotion(before, parent, own, siblings, lost, _last_time_us(r, meta.last_index))


def promote(w: Writer, promotion: Promotion, directory: bytes, history: bytes) -> None:
    """Make the broker the only voter of a new history. As the leader, it then lets its site's brokers vote.

    Args:
        directory, history: new random names, 16 bytes each.
    """
    before = promotion.before
    own = replace(promotion.own, directory=directory, votes=True, replaces="")
    promoted = replace(
        before,
        members=(own, *(replace(member, votes=False, replaces="") for member in promotion.siblings)),
        history=history,
        active_site=own.site,
        parents=(*before.parents, replace(promotion.parent, child=history))[-MAX_PARENTS:],
        unfenced=(*before.unfenced, *promotion.lost)[-MAX_MEMBERS:],
    )
    append_history(w, own, promoted)


def shared_index(r: Reader, parent: Parent) -> int:
    """Return the index up to which a log of the parent history certainly equals the promoted log."""
    meta = journal.read_meta(r)
    # The leader of the promoted log's last term had every entry that was committed up to that term. So if
    # this log has seen no later term, its committed entries match up to the promoted log's end.
    certain = parent.last_index if meta.term <= parent.last_term else parent.commit_index
    committed = min(certain, max(meta.commit_index, meta.applied_index))
    # If this log also has an entry from the promoted log's last term, both logs got it from that term's
    # leader. So the logs match up to that entry, even if it is not committed.
    for index in range(min(parent.last_index, meta.last_index), committed, -1):
        term = journal.verified_term(r, index)
        if term == parent.last_term or (index <= meta.base_index and meta.base_term == parent.last_term):
            return index
    return committed


def read_successor(r: Reader) -> log_pb2.Successor:
    """Return what this directory knows of promotions in its history."""
    return log_pb2.Successor.FromString(incarnation.read_successor(r))


def explain_fence(node_id: str, successor: log_pb2.Successor) -> str:
    """Say why a broker is fenced, and what to do."""
    parent = successor.parents[0]
    return (
        f"{node_id} is fenced, because the standby {parent.node_id} was promoted at log entry "
        f"{parent.last_index}. {node_id} holds another version of this cluster, so it serves no clients and "
        f"keeps its data. Stop it, and save the records that {parent.node_id} lacks with "
        "`holdfast export-lost`"
    )


def _last_time_us(r: Reader, last_index: int) -> int:
    stamp = journal.read_stamp(r)
    for index in range(last_index, stamp.index, -1):
        row = journal.read(r, index)
        if row is not None and row.kind == journal.EntryKind.COMMAND:
            return entry_time_us(row.command)
    return stamp.time_us
