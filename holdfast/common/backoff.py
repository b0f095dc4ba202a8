"""Computes the pauses of an exponential backoff, for clients and brokers."""


def doubled(pause: float, longest: float, *, shortest: float = 0.0, times: int = 1) -> float:
    """Return a pause after doubling it ``times`` times: at least ``shortest``, but at most ``longest``."""
    # The exponent is capped, because a long series of failures would overflow a float.
    return min(max(pause * 2.0 ** min(times, 64), shortest), longest)
