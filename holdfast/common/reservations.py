"""Defines which publish requests need a reservation. The client and the brokers share this leaf module."""

#: Only larger requests need a reservation. A smaller one costs a broker hardly more than the reservation.
LARGE_BYTES = 128 << 10
