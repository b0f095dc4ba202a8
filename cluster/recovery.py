"""Restarts a cluster from one data directory, after a restore or the permanent loss of a majority.

The directory becomes a cluster of one broker with a new history. Brokers of the old history are refused,
because the same log index names a different entry there.
"""

from __future__ import annotations

from dataclasses import dataclass

from holdfast.cluster.configuration import Configuration, Member
from holdfast.cluster.levels import FIRST, LATEST, level, mark_store
from holdfast.cluster.state.machine import StateMachine
from holdfast.errors import StorageError
from holdfast.storage import configuration, incarnation, journal, rejoin_state, state_hash
from holdfast.storage.configuration import StoredConfiguration
from holdfast.storage.incarnation import Incarnation
from holdfast.storage.port import Reader, Writer
from holdfast.storage.rejoin_state import Membership

#: Existing client releases ignore a leader whose term is lower than a term that they have seen. So a new
#: history skips this many terms, far more than the old history can have used meanwhile.
_SKIPPED_TERMS = 10_000


@dataclass(frozen=True, slots=True)
class Survivor:
    """Says what a surviving data directory has, and what it may lack.

    Attributes:
        members: the members of its cluster, as far as it knows them.
        last_index: where its log ends.
        committed_index: up to here the log is known to be what the cluster had. What follows may never have
            been acknowledged; what others had acknowledged behind the log's end is lost.
        learner: it did not vote, so that it may lack more than a voter.
    """

    members: tuple[str, ...]
    last_index: int
    committed_index: int
    learner: bool


def examine(r: Reader, node_id: str) -> Survivor:
    """Describe the data that a recovery from this directory would keep."""
    meta = journal.read_meta(r)
    notes = configuration.read_notes(r)
    members = tuple(configuration.read_founders(r) or ())
    learner = rejoin_state.read(r) is not Membership.JOINED
    if notes:
        newest = Configuration.decode(notes[-1].content)
        members = tuple(member.node_id for member in newest.members)
        learner = node_id not in newest.voters
    return Survivor(members, meta.last_index, max(meta.commit_index, meta.applied_index), learner)


def apply_rest(w: Writer) -> None:
    """Apply the rest of the log, in a transaction that the caller must not commit."""
    machine, meta = StateMachine(), journal.read_meta(w)
    for index in range(meta.applied_index + 1, meta.last_index + 1):
        row = journal.expect(w, index)
        if row.kind == journal.EntryKind.COMMAND:
            machine.apply(w, index, row.command)
        elif row.kind == journal.EntryKind.CONFIGURATION:
            configuration.write_applied(w, StoredConfiguration(index, row.command))
            machine.reset()


def recover(w: Writer, own: Member, history: bytes) -> None:
    """Append the configuration of a cluster of one to the log; all entries before it are kept.

    Args:
        own: the broker with its addresses; its directory is a new name for the data directory.
        history: a new id, 16 bytes.

    Raises:
        StorageError: the directory has never been used.
    """
    if journal.is_blank(w):
        raise StorageError("there is nothing to recover: the data directory has never held any data")
    notes = configuration.read_notes(w)
    before = Configuration.decode(notes[-1].content).level if notes else FIRST
    append_history(w, own, _alone(own, before, history))


def append_history(w: Writer, own: Member, alone: Configuration) -> None:
    """Append and commit the first configuration of a new history, in which only ``own`` votes."""
    meta = journal.read_meta(w)
    notes = configuration.read_notes(w)
    term = journal.verified_term(w, meta.last_index)
    if term is None:
        raise StorageError(f"log entry {meta.last_index} has no term")
    if state_hash.diverged_at(w):
        _accept_state(w, meta)
    index = meta.last_index + 1
    journal.append(w, index, term, journal.EntryKind.CONFIGURATION, alone.encode())
    configuration.write_notes(w, [*notes, StoredConfiguration(index, alone.encode())])
    # Declare the entry committed, so that a leader of the old history cannot truncate it.
    journal.set_commit(w, index)
    _begin(w, own, alone.level)


def _accept_state(w: Writer, meta: journal.RaftMeta) -> None:
    """Make a state that has diverged the state of the new history."""
    state_hash.clear_diverged(w)
    # A new broker must copy this state. From the applied log, it would compute another one.
    journal.trim_to(w, meta.applied_index, journal.verified_term(w, meta.applied_index) or 0, limit=0)


def warn_of_divergence(r: Reader, node_id: str) -> str:
    """Return the warning for a recovery or a promotion of a diverged directory; empty for any other."""
    index = state_hash.diverged_at(r)
    return (
        f"warning: the state of {node_id} differed from that of a majority of the voters at log entry "
        f"{index}. It may lack or repeat records, hold erased ones, or make groups skip records. Prefer "
        "another broker's directory or a backup; if you continue, this state becomes the cluster's"
        if index
        else ""
    )


def begin_history(w: Writer, own: Member, history: bytes, index: int, *, min_term: int = 0) -> None:
    """Turn restored data, which covers the log up to ``index``, into a cluster of one broker.

    Data of the first feature level goes on at the second, the first one that can name a history.

    Args:
        min_term: the history begins at this term or at a higher one.
    """
    applied = configuration.read_applied(w)
    alone = _alone(own, Configuration.decode(applied.content).level if applied else FIRST, history)
    stored = StoredConfiguration(index, alone.encode())
    configuration.write_applied(w, stored)
    configuration.write_notes(w, [stored])
    _begin(w, own, alone.level, min_term)


def _alone(own: Member, level_before: int, history: bytes) -> Configuration:
    number = max(level_before, FIRST + 1)
    return Configuration((own,), number, level(number).release, history)


def _begin(w: Writer, own: Member, number: int, min_term: int = 0) -> None:
    rejoin_state.write(w, Membership.JOINED)
    configuration.write_founders(w, [own.node_id])
    # Mark the directory as created at the latest level: its name is new, so no older release has used it.
    incarnation.write(w, Incarnation(own.directory, 0, LATEST))
    incarnation.clear_successor(w)
    mark_store(w, number)
    term = max(journal.read_meta(w).term + _SKIPPED_TERMS, min_term)
    journal.set_term_and_vote(w, term, None)
    incarnation.write_first_term(w, term + 1)
