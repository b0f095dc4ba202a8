"""Defines the configuration entry, which names the log's members and its feature level.

A configuration is complete: an entry replaces the one before it. Members and addresses count from the
moment the entry is in a broker's log, committed or not; the feature level counts for the entries behind it
once it is applied. Below level 2 there is no such entry, and the members are those of the settings.

Members change one voter at a time (``check_step``): any majority of the one configuration then shares a
broker with any majority of the next.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import asdict, dataclass, field, fields, replace

from google.protobuf.message import DecodeError

from holdfast.cluster.levels import FIRST, LATEST
from holdfast.common.feature_levels import REMOVED_BROKERS
from holdfast.errors import FailedPreconditionError, InvalidArgumentError, LimitExceededError, StorageError
from holdfast.storage.configuration import read_applied
from holdfast.storage.port import Reader
from holdfast.v1 import log_pb2

#: A cluster has at most this many brokers. More would not be faster, because each broker gets the whole log.
MAX_MEMBERS = 32
#: A configuration remembers this many promotions. All of them must fit into a handshake.
MAX_PARENTS = 8


@dataclass(frozen=True, slots=True)
class Member:
    """Describes one broker of a cluster.

    Attributes:
        directory: the name of its data directory. If this is empty, any directory counts as new.
        votes: False for a learner, which receives the log but does not vote.
        client, peer: the host:port at which clients and other brokers reach it.
        replaces: for a learner, the member that is removed once this one votes.
        site: the name of its site, in lower case. It is empty while the cluster's only site has no name.
    """

    node_id: str
    client: str = ""
    peer: str = ""
    directory: bytes = b""
    votes: bool = True
    zone: str = ""
    replaces: str = ""
    site: str = ""


@dataclass(frozen=True, slots=True)
class Parent:
    """Describes a history that ended with the promotion of a standby.

    Attributes:
        commit_index: both histories certainly have the same entries up to here.
        last_index, last_term: the end of the standby's log.
        last_delayed: the number of the last delayed record that the standby had applied.
        node_id, directory, starts: the standby, its former data directory, and the count of starts on it.
        lost_sites: the other sites that had voters.
        child: the promoted history. It differs even if an idle standby and its copy are both promoted.
    """

    history: bytes
    commit_index: int
    last_index: int
    last_term: int
    last_delayed: int
    node_id: str
    directory: bytes
    starts: int
    lost_sites: tuple[str, ...]
    child: bytes = b""

    def to_proto(self) -> log_pb2.ParentHistory:
        """Return the stored form."""
        return log_pb2.ParentHistory(**asdict(self))

    @classmethod
    def from_proto(cls, message: log_pb2.ParentHistory) -> Parent:
        """Read the stored form."""
        values = {each.name: getattr(message, each.name) for each in fields(cls)}
        values["lost_sites"] = tuple(message.lost_sites)
        return cls(**values)


@dataclass(frozen=True, slots=True)
class Configuration:
    """Holds the members, sorted by id, and the feature level.

    Attributes:
        history: the id of the log's history. Indexes of different histories are not comparable.
        release: the first release that knows the level.
        removed: ids of former members, oldest first. They tell a repeated removal from a misspelt name.
        active_site: the site whose members vote, or will vote once a switch has finished.
        parents: the histories from which this one was promoted, oldest first.
        unfenced: the brokers of lost sites that have neither confirmed their fence nor been removed.
    """

    members: tuple[Member, ...]
    level: int = FIRST
    release: str = ""
    history: bytes = b""
    removed: tuple[str, ...] = ()
    active_site: str = ""
    parents: tuple[Parent, ...] = ()
    unfenced: tuple[Member, ...] = ()
    #: Ids of the members that vote.
    voters: frozenset[str] = field(init=False, compare=False)

    def __post_init__(self) -> None:
        object.__setattr__(self, "members", tuple(sorted(self.members, key=lambda member: member.node_id)))
        object.__setattr__(self, "voters", frozenset(m.node_id for m in self.members if m.votes))

    def __contains__(self, node_id: str) -> bool:
        return any(member.node_id == node_id for member in self.members)

    def member(self, node_id: str) -> Member | None:
        """Return the member with this id, or None."""
        return next((member for member in self.members if member.node_id == node_id), None)

    def is_standby(self, node_id: str) -> bool:
        """Tell whether a broker is a learner outside the active site. No leader promotes such a learner."""
        member = self.member(node_id)
        return member is not None and not member.votes and member.site != self.active_site

    @property
    def is_switching(self) -> bool:
        """Tell whether members outside the active site still vote."""
        return any(member.votes and member.site != self.active_site for member in self.members)

    def members_of(self, site: str) -> list[Member]:
        """Return the members of one site."""
        return [member for member in self.members if member.site == site]

    def voters_in(self, site: str) -> int:
        """Count the voters of one site."""
        return sum(member.votes for member in self.members_of(site))

    def voters_wanted(self, site: str) -> int:
        """Return the largest odd number of voters that a site can have once its replacements are done."""
        count = sum(member.replaces in ("", member.node_id) for member in self.members_of(site))
        return max(1, count if count % 2 else count - 1)

    def stands_by(self, learner: Member) -> bool:
        """Tell whether a learner serves readers without a vote.

        Every standby does. It continues to do so while its site takes over, and afterwards if the site has an
        even number of brokers and this one gets no vote.
        """
        site = self.active_site
        if learner.site != site or self.is_switching:
            return True
        return bool(site) and not learner.replaces and self.voters_in(site) >= self.voters_wanted(site)

    def parent(self, history: bytes) -> Parent | None:
        """Return the end of ``history`` if this history descends from it by promotions, or else None."""
        return next((parent for parent in self.parents if parent.history == history), None)

    def has_fenced(self, history: bytes) -> bool:
        """Tell whether ``history`` is a parent, and all brokers of lost sites are fenced or declared gone."""
        return self.parent(history) is not None and not self.unfenced

    def is_unfenced(self, node_id: str) -> bool:
        """Tell whether a broker of a lost site might still run in a parent history."""
        return any(member.node_id == node_id for member in self.unfenced)

    def with_member(self, member: Member) -> Configuration:
        """Return a copy with this member added, replacing any member of the same id."""
        rest = self.without(member.node_id)
        removed = tuple(node_id for node_id in self.removed if node_id != member.node_id)
        return replace(rest, members=(*rest.members, member), removed=removed)

    def without(self, node_id: str) -> Configuration:
        """Return the configuration without a member, or without a broker of a lost site."""
        removed = self.removed
        if (node_id in self or self.is_unfenced(node_id)) and self.level >= REMOVED_BROKERS.level:
            removed = (*removed, node_id)[-MAX_MEMBERS:]
        members = tuple(member for member in self.members if member.node_id != node_id)
        unfenced = tuple(member for member in self.unfenced if member.node_id != node_id)
        return replace(self, members=members, removed=removed, unfenced=unfenced)

    def encode(self) -> bytes:
        """Encode the content of a configuration entry."""
        return log_pb2.Configuration(
            level=self.level,
            release=self.release,
            history=self.history,
            removed=self.removed,
            active_site=self.active_site,
            parents=[parent.to_proto() for parent in self.parents],
            unfenced=[_to_proto(member) for member in self.unfenced],
            members=[_to_proto(member) for member in self.members],
        ).SerializeToString(deterministic=True)

    @classmethod
    def decode(cls, data: bytes) -> Configuration:
        """Decode the content of a configuration entry or of a stored row.

        Raises:
            StorageError: the bytes do not parse.
        """
        try:
            found = log_pb2.Configuration.FromString(data)
        except DecodeError as error:
            raise StorageError(f"a configuration entry does not parse: {error}") from error
        members = tuple(_from_proto(member) for member in found.members)
        return cls(
            members,
            found.level,
            found.release,
            found.history,
            tuple(found.removed),
            found.active_site,
            tuple(map(Parent.from_proto, found.parents)),
            tuple(map(_from_proto, found.unfenced)),
        )


def check_step(old: Configuration, new: Configuration) -> None:
    """Check that one entry may lead from ``old`` to ``new``.

    Raises:
        FailedPreconditionError: the feature level has no such entries.
        LimitExceededError: too many members.
        InvalidArgumentError: more than one voter would change, none would be left, the level would go back,
            or the history would change.
    """
    if new.level == FIRST:
        raise FailedPreconditionError(
            "members can change only from feature level 2 on, and the cluster is at level 1"
        )
    if old.level == FIRST:
        before, after = set(old.voters), set(new.voters)
    else:
        # A broker with a new data directory has lost its votes and its log, so it counts as another voter.
        before = {m.node_id + m.directory.hex() for m in old.members if m.votes}
        after = {m.node_id + m.directory.hex() for m in new.members if m.votes}
    if len(new.members) > max(MAX_MEMBERS, len(old.members)):
        raise LimitExceededError(
            f"a cluster has at most {MAX_MEMBERS} brokers", metadata={"limit": str(MAX_MEMBERS)}
        )
    if not after:
        raise InvalidArgumentError("a cluster needs at least one broker that votes")
    if len(before ^ after) > 1:
        raise InvalidArgumentError("one voter at a time may be added or removed")
    if new.level < old.level:
        raise InvalidArgumentError(f"the feature level is {old.level} and cannot go back to {new.level}")
    if old.history and new.history != old.history:
        raise InvalidArgumentError("the history of a log cannot change while the log is in use")


def short_id(history: bytes) -> str:
    """Return the first digits of a history's id, as logs and ``holdfast cluster status`` show them."""
    return history[:4].hex()


def founding(node_ids: Iterable[str]) -> Configuration:
    """Build the configuration from the settings' members, for a log that has no configuration yet."""
    return Configuration(tuple(Member(node_id) for node_id in node_ids))


def applied_configuration(r: Reader) -> Configuration:
    """Return the configuration that was applied last. At the first feature level, it has no members."""
    applied = read_applied(r)
    return Configuration(()) if applied is None else Configuration.decode(applied.content)


def applied_level(r: Reader) -> int:
    """Return the feature level by whose rules the next entry is applied.

    Raises:
        StorageError: this program does not know it.
    """
    applied = read_applied(r)
    if applied is None:
        return FIRST
    found = Configuration.decode(applied.content)
    if not FIRST <= found.level <= LATEST:
        raise StorageError(
            f"the log is at feature level {found.level} and this program knows up to {LATEST}; "
            f"start this broker with Holdfast {found.release or 'of a newer release'} or later"
        )
    return found.level


def _to_proto(member: Member) -> log_pb2.ClusterMember:
    message = log_pb2.ClusterMember(
        node_id=member.node_id,
        directory=member.directory,
        role=log_pb2.MEMBER_ROLE_VOTER if member.votes else log_pb2.MEMBER_ROLE_LEARNER,
        zone=member.zone,
        replaces=member.replaces,
        site=member.site,
    )
    for kind, address in (
        (log_pb2.ADDRESS_KIND_CLIENT, member.client),
        (log_pb2.ADDRESS_KIND_PEER, member.peer),
    ):
        if address:
            message.addresses.add(kind=kind, address=address)
    return message


def _from_proto(message: log_pb2.ClusterMember) -> Member:
    addresses = {address.kind: address.address for address in message.addresses}
    return Member(
        node_id=message.node_id,
        client=addresses.get(log_pb2.ADDRESS_KIND_CLIENT, ""),
        peer=addresses.get(log_pb2.ADDRESS_KIND_PEER, ""),
        directory=message.directory,
        votes=message.role == log_pb2.MEMBER_ROLE_VOTER,
        zone=message.zone,
        replaces=message.replaces,
        site=message.site,
    )
