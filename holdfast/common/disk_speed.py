"""Says when a disk counts as slow, for a leader that may hand over and for ``holdfast doctor``."""

#: A disk is slow if its usual flush takes at least this many seconds.
SLOW_FLUSH_SECONDS = 0.05
#: A flush or a commit of the store is long from this many seconds on. The engine sends no heartbeat
#: meanwhile, and by default a follower waits only 0.4 s for one.
LONG_COMMIT_SECONDS = 0.25
#: Reads queue up from this mean number of waiting threads on. The scrub is one thread, so it cannot reach
#: this number on any disk.
WAITING_READERS = 1.5
#: A broker lacks processor time if its engine waits for a processor for this share of the time.
STARVED_SHARE = 0.3

_FACTOR = 5


def is_much_slower(flush_s: float, other_s: float) -> bool:
    """Tell whether a disk is slow, and much slower than another that is not. A time of 0 is unknown.

    For example, 200 ms is much slower than 10 ms. It is not much slower than 45 ms, and 900 ms is not much
    slower than 60 ms, because both of those disks are slow.
    """
    return 0 < other_s < SLOW_FLUSH_SECONDS <= flush_s and flush_s >= _FACTOR * other_s
