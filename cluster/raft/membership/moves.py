"""Recognises a data directory that has moved with its whole cluster, or was copied with it.

The settings of such a broker give every member a new address. The brokers at the addresses in its log may be
the originals, so this broker neither dials those addresses nor tells them to clients.
"""

from __future__ import annotations

import logging
from dataclasses import replace

from holdfast.cluster.configuration import Configuration, Member
from holdfast.cluster.raft.state import RaftState
from holdfast.storage import incarnation

logger = logging.getLogger(__name__)


class Moves:
    """Compares the addresses of the settings with those of the log.

    Attributes:
        named: the members to which the settings give an address.
    """

    def __init__(self, core: RaftState, founding: Configuration) -> None:
        self._core = core
        self.named = {member.node_id: member for member in founding.members if member.peer}
        self._has_warned = False
        with core.store.read() as reader:
            self._former = incarnation.read_named(reader)

    def locate(self, configuration: Configuration) -> Configuration:
        """Return a configuration with the addresses of the settings if all are new, and else as it is."""
        logged = {each.node_id: each.peer for each in configuration.members if each.node_id in self.named}
        if self._core.node_id not in logged or len(logged) < 2 or not self._are_new(logged):
            return configuration
        if not self._has_warned:
            self._has_warned = True
            logger.warning(
                "`members` gives every broker a new address, so this broker does not contact the old ones. "
                "If it runs on a copy of a disk, stop it: `holdfast recover` makes a separate cluster of it"
            )
        return replace(configuration, members=tuple(map(self._moved, configuration.members)))

    def remember(self) -> None:
        """Store the addresses of the settings in the open transaction, once the log has this broker's own."""
        core = self._core
        configuration, own = core.journal.configuration, self.named.get(core.node_id)
        stored = None if configuration is None else configuration.member(core.node_id)
        addresses = {node_id: member.peer for node_id, member in self.named.items()}
        if own is not None and stored is not None and stored.peer == own.peer and addresses != self._former:
            self._former = addresses
            incarnation.write_named(core.store.writer(), addresses)

    def _are_new(self, logged: dict[str, str]) -> bool:
        named, own = self.named, self._core.node_id
        # An address is new if it differs from the address in the log. If this node's own address was edited,
        # each address must differ from the previous settings too, because an unedited one is outdated.
        former = {} if self._former.get(own) == named[own].peer else self._former
        return all(peer and named[name].peer not in (peer, former.get(name)) for name, peer in logged.items())

    def _moved(self, member: Member) -> Member:
        named = self.named.get(member.node_id, member)
        return replace(member, client=named.client, peer=named.peer)
