"""Names the one cause of missing read hints that has no cure on the broker's machine."""

#: A broker whose store gives this cause reports ``hints_unsupported`` in its status.
OTHER_PLATFORM = "they need 64-bit little-endian Linux"
