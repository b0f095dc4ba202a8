"""How far brokers send records ahead of the application, in bytes."""

from __future__ import annotations

from holdfast.client.model.inputs import check_count

#: The default bound of every consumer.
PREFETCH_BYTES = 32 << 20
_MOST = 1 << 40


def to_prefetch_bytes(value: int | None) -> int:
    """The bound as brokers are told it; 0: none.

    Raises:
        InvalidArgumentError: it is no whole number from 1 to 2**40.
    """
    if value is None:
        return 0
    check_count(value, "prefetch_bytes", _MOST)
    return value


class FetchAhead:
    """Notices that the application has taken all that came, and waits for more.

    Brokers count a record against the bound until it is settled. An application that gathers many before it
    settles any would wait for ever, unless they are told that it has these.

    Args:
        most: bytes; 0: there is no bound, or the application takes records long before it works on them.
    """

    def __init__(self, most: int) -> None:
        self._most = most
        self._came = 0
        #: Brokers are to be told.
        self.taken = False

    def came(self, size: int) -> None:
        """Note so many bytes of records, as stored."""
        self._came += size

    def waits(self) -> bool:
        """The application has taken all and waits: whether the brokers may be holding back records."""
        if self._most and 2 * self._came >= self._most:
            self._came = 0
            self.taken = True
        return self.taken

    def told(self) -> bool:
        """Whether to tell it now, once."""
        taken, self.taken = self.taken, False
        return taken

    def disconnected(self) -> None:
        """Begin anew, as the next broker does."""
        self._came = 0
        self.taken = False
