"""Defines which publish requests need a reservation. The client and the brokers share this leaf module."""

#: A smaller request costs a broker little more to receive than a reservation does.
LARGE_BYTES = 128 << 10
