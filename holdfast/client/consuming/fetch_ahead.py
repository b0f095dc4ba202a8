"""Limits the bytes that brokers send ahead of the application."""

from __future__ import annotations

from holdfast.client.model.inputs import check_count

#: This is the default prefetch limit of every consumer, in bytes.
PREFETCH_BYTES = 32 << 20
_MOST = 1 << 40


def to_prefetch_bytes(value: int | None) -> int:
    """Return the limit's wire value, in which 0 means no limit.

    Raises:
        InvalidArgumentError: the value is not a whole number from 1 to 2**40.
    """
    if value is None:
        return 0
    check_count(value, "prefetch_bytes", _MOST)
    return value


class FetchAhead:
    """Notices when the application has taken all delivered records and waits for more.

    Brokers count a record against the limit until it is settled. An application that gathers many records
    before it settles any would wait forever, unless the brokers learn that it has taken them.

    Args:
        most: the limit in bytes. It is 0 if there is none, or if the application queues records itself.
    """

    def __init__(self, most: int) -> None:
        self._most = most
        self._came = 0
        #: The next Credit must tell the broker that all records are taken.
        self.taken = False

    def came(self, size: int) -> None:
        """Count the stored bytes of delivered records."""
        self._came += size

    def waits(self) -> bool:
        """Note that the application waits, and tell whether the brokers may be holding records back."""
        if self._most and 2 * self._came >= self._most:
            self._came = 0
            self.taken = True
        return self.taken

    def told(self) -> bool:
        """Return and clear the flag ``taken``."""
        taken, self.taken = self.taken, False
        return taken

    def disconnected(self) -> None:
        """Reset the count, because the next stream's broker starts at zero too."""
        self._came = 0
        self.taken = False
