"""Defines which publish requests need a reservation. The client and the brokers share this leaf module."""

#: Only requests above this size need a reservation. For a smaller request, the reservation would cost the
#: broker almost as much as the request itself.
LARGE_BYTES = 128 << 10
