"""Who is a member by now, and who votes: read from the logs, since what engines make of them is judged."""

from __future__ import annotations

from collections.abc import Collection, Iterator
from contextlib import suppress

from holdfast.chaos.sim.cluster import SimCluster, SimNode
from holdfast.cluster.configuration import Configuration, Member, founding
from holdfast.cluster.levels import FIRST
from holdfast.errors import StorageError
from holdfast.storage import journal, rejoin_state
from holdfast.storage.configuration import read_notes
from holdfast.storage.port import Reader
from holdfast.storage.rejoin_state import Membership


class Census:
    """Told of every configuration that is applied.

    Attributes:
        committed: the newest configuration that any node has applied.
    """

    def __init__(self, cluster: SimCluster) -> None:
        self._cluster = cluster
        self._founding = founding(cluster.founders)
        self.committed = self._founding
        self._index = 0
        #: Node ids and data directories that were members, and those of them that were removed.
        self._came: set[tuple[str, bytes]] = set()
        self._left: set[tuple[str, bytes]] = set()
        #: By whom each leader counted when its last turn was over.
        self._counted: dict[str, Configuration] = {}

    def applied(self, index: int, content: bytes) -> None:
        """A node has applied the configuration at ``index``."""
        if index <= self._index:
            return
        self._index = index
        before, self.committed = self.committed, Configuration.decode(content)
        self._came.update((member.node_id, member.directory) for member in self.committed.members)
        for member in before.members:
            if member.node_id not in self.committed:
                self._left.add((member.node_id, member.directory))

    def counts(self, node: SimNode) -> Configuration:
        """By whom a node has to count votes and copies: the newest configuration of its log."""
        return node.configuration or self._founding

    def stayed(self, node_id: str, directory: bytes) -> bool:
        """Whether a broker was a member with this data directory, and was never removed."""
        return (node_id, directory) in self._came - self._left

    def was_removed(self, node_id: str) -> bool:
        """Tell whether a broker of this id was ever removed."""
        return any(left == node_id for left, _ in self._left)

    def forgets(self, node: SimNode) -> bool:
        """Whether a node that lost its disk still has to learn what it promised, or to be let vote again."""
        if self.committed.level == FIRST:
            # On the disk, not only known: a power cut must not take it back.
            return rejoin_state.read(node.store.durable_view()) is not Membership.JOINED
        member = self.committed.member(node.node_id)
        if member is None:
            return False
        return member.directory != node.directory or (not member.votes and bool(member.replaces))

    # -- majorities -----------------------------------------------------------------------

    def in_force(self) -> list[Configuration]:
        """Return the committed configuration and every later one in a log, also of a broker that is down."""
        found = [self.committed]
        for node in self._cluster.nodes.values():
            with suppress(StorageError):  # The row was damaged on purpose.
                notes = read_notes(node.store.durable_view())
                found += [Configuration.decode(note.content) for note in notes if note.index > self._index]
            if node.engine is not None and node.engine.core.journal.configuration_index > self._index:
                found.append(self.counts(node))
        return found

    def has_majority(self, without: Collection[str] = ()) -> bool:
        """Tell whether most voters of each configuration in force have their data, leaving out some."""
        return all(
            2 * sum(member.node_id not in without and self._has_data(member) for member in voters)
            > len(voters)
            for voters in map(_voters, self.in_force())
        )

    def electorate(self, candidate: SimNode) -> frozenset[str]:
        """Return the voters of which a candidate needs a majority."""
        return self.counts(candidate).voters

    def votes(self, candidate: SimNode, term: int) -> tuple[int, int]:
        """How many votes for a candidate are on disks, and how many it needs."""
        voters = _voters(self.counts(candidate))
        return sum(self._voted(member, candidate.node_id, term) for member in voters), len(voters) // 2 + 1

    def holders(self, leader: SimNode, index: int, term: int) -> tuple[list[str], int]:
        """The voters on whose disks an entry is, and how many voters there are.

        A leader may have counted before it took up another configuration in the same turn, and what is older
        than its newest configuration may have been committed by the one before: the best count is given.
        """
        present = self.counts(leader)
        known = [present, self._counted.get(leader.node_id, present)]
        if leader.engine is not None and index < leader.engine.core.journal.configuration_index:
            known += leader.engine.core.journal.configurations()
        found = []
        for configuration in known:
            voters = _voters(configuration)
            holding = [member.node_id for member in voters if self._holds(member, index, term)]
            found.append((holding, len(voters)))
        return max(found, key=lambda count: len(count[0]) / count[1])

    def turned(self, node: SimNode) -> None:
        """A leader's turn is over."""
        self._counted[node.node_id] = self.counts(node)

    def _has_data(self, member: Member) -> bool:
        node = self._cluster.nodes[member.node_id]
        return node.directory == member.directory if member.directory else not node.wiped

    def _disks(self, member: Member) -> Iterator[Reader]:
        """Yield the disks that stand for a member. An answer may arrive after its disk was taken out."""
        node = self._cluster.nodes[member.node_id]
        for directory, disk in ((node.directory, node.store), *node.old_disks.items()):
            if member.directory in (b"", directory):
                yield disk.durable_view()

    def _voted(self, member: Member, candidate: str, term: int) -> bool:
        return any(_has_vote(disk, candidate, term) for disk in self._disks(member))

    def _holds(self, member: Member, index: int, term: int) -> bool:
        return any(_has_entry(disk, index, term) for disk in self._disks(member))


def _voters(configuration: Configuration) -> list[Member]:
    return [member for member in configuration.members if member.votes]


def _has_vote(disk: Reader, candidate: str, term: int) -> bool:
    try:
        meta = journal.read_meta(disk)
    except StorageError:
        return True  # The row was damaged on purpose, after it was written.
    # A broker that has reached a later term may have voted in this one.
    return meta.term > term or (meta.term, meta.voted_for) == (term, candidate)


def _has_entry(disk: Reader, index: int, term: int) -> bool:
    try:
        held = journal.read_term(disk, index)
        if held is None:
            return journal.read_meta(disk).base_index >= index
        # Reading the whole entry raises an error if the term differs only because of damage.
        return held == term or journal.expect(disk, index).term == term
    except StorageError:
        return True  # The row was damaged on purpose, after it was written.
