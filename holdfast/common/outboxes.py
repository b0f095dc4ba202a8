"""Names what relays, brokers and `doctor` share about the reports of an outbox."""

#: A relay uses this name to report all topics that it has no grant for, such as misspelt ones.
FORBIDDEN_TOPICS = "*"
