"""Names this broker's data directory. A voter is a broker's id together with that name."""

from __future__ import annotations

import xxhash

from holdfast.storage import incarnation, journal
from holdfast.storage.incarnation import Incarnation
from holdfast.storage.port import Store


class OwnDirectory:
    """Keeps the identity of the data directory.

    Attributes:
        name: is random, and changes only if the directory turns out to be an older copy.
        starts: counts the starts under this name, including the present one.
        made_at_level: the highest feature level of the release that created the directory; 0 if unknown.
    """

    def __init__(self, store: Store, node_id: str, boot_id: int, max_level: int) -> None:
        self._store = store
        # The boot id is random, so no other directory gets this name.
        self._new_name = xxhash.xxh3_128_digest(b"%s %d" % (node_id.encode(), boot_id))
        with store.read() as reader:
            found = incarnation.read(reader)
            if found is None:
                found = Incarnation(self._new_name, 0, max_level if journal.is_blank(reader) else 0)
            self._removed = incarnation.read_removed(reader)
        self.name = found.directory
        self.starts = found.starts + 1
        self.made_at_level = found.made_at_level

    @property
    def was_removed(self) -> bool:
        """Tell whether this directory has ever applied its own removal from the cluster."""
        return self._removed == self.name

    def record_start(self) -> None:
        """Count the start in the open transaction, which must be durable before any handshake."""
        incarnation.write(self._store.writer(), Incarnation(self.name, self.starts, self.made_at_level))

    def renew(self) -> None:
        """Take a new name, because the directory has forgotten what it promised under the old name."""
        self.name, self.starts = self._new_name, 1
        self.record_start()

    def note_removal(self) -> None:
        """Remember that this directory was a member, because the log forgets earlier configurations."""
        self._removed = self.name
        incarnation.write_removed(self._store.writer(), self.name)
