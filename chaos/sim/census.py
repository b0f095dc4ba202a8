"""Who is a member by now, and who votes: read from the logs, since what engines make of them is judged."""

from __future__ import annotations

from collections.abc import Sequence

from holdfast.chaos.sim.cluster import SimCluster, SimNode
from holdfast.cluster.configuration import Configuration, Member, founding
from holdfast.cluster.levels import FIRST
from holdfast.errors import StorageError
from holdfast.storage import journal, membership
from holdfast.storage.membership import Membership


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

    def forgets(self, node: SimNode) -> bool:
        """Whether a node that lost its disk still has to learn what it promised, or to be let vote again."""
        if self.committed.level == FIRST:
            # On the disk, not only known: a power cut must not take it back.
            return membership.read(node.store.durable_view()) is not Membership.JOINED
        member = self.committed.member(node.node_id)
        if member is None:
            return False
        return member.directory != node.directory or (not member.votes and bool(member.replaces))

    # -- majorities -----------------------------------------------------------------------

    def electorate(self, candidate: SimNode) -> set[str]:
        """Return the voters of which a candidate needs a majority."""
        return {member.node_id for member in self._voters(self.counts(candidate))}

    def votes(self, candidate: SimNode, term: int) -> tuple[int, int]:
        """How many votes for a candidate are on disks, and how many it needs."""
        voters = self._voters(self.counts(candidate))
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
            voters = self._voters(configuration)
            holding = [member.node_id for member in voters if self._holds(member, index, term)]
            found.append((holding, len(voters)))
        return max(found, key=lambda count: len(count[0]) / count[1])

    def turned(self, node: SimNode) -> None:
        """A leader's turn is over."""
        self._counted[node.node_id] = self.counts(node)

    def _voters(self, configuration: Configuration) -> Sequence[Member]:
        voters = [member for member in configuration.members if member.votes]
        if len(voters) == 2 and configuration.level > FIRST:
            # Of two voters the other one has everything, and goes on alone when one has lost its data.
            return [member for member in voters if not self._replaced(member)] or voters
        return voters

    def _replaced(self, member: Member) -> bool:
        """Another data directory stands for the one that the log knows."""
        node = self._cluster.nodes[member.node_id]
        return bool(member.directory) and node.directory != member.directory

    def _voted(self, member: Member, candidate: str, term: int) -> bool:
        voter = self._cluster.nodes[member.node_id]
        if not member.directory and voter.wiped:
            return True  # before it lost its disk, while its answer was on its way
        votes = list(voter.lost_votes)
        if not self._replaced(member):
            try:
                meta = journal.read_meta(voter.store.durable_view())
            except StorageError:
                return True  # damaged on purpose: nobody knows any more
            votes.append((meta.term, meta.voted_for))
        # Who has voted since in a later term may well have voted in this one.
        return any(held > term or (held, voted_for) == (term, candidate) for held, voted_for in votes)

    def _holds(self, member: Member, index: int, term: int) -> bool:
        """Whether the entry survives a power cut of the node now, or did before its disk was replaced."""
        node = self._cluster.nodes[member.node_id]
        if node.wiped and index <= node.lost_index:
            return True
        if self._replaced(member):
            return False
        view = node.store.durable_view()
        try:
            held = journal.read_term(view, index)
            if held is None:
                return journal.read_meta(view).base_index >= index
            # Of another term, or no longer readable, which is an error.
            return held == term or journal.expect(view, index).term == term
        except StorageError:
            return True  # damaged on purpose, after it was written
