"""Names the one cause of missing read hints that has no cure on the broker's machine."""

#: ``holdfast doctor`` looks for these words in the reports of brokers of any release, so they never change.
OTHER_PLATFORM = "they need 64-bit little-endian Linux"
