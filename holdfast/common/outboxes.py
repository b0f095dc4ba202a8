"""Names what relays, brokers and `doctor` share about the reports of an outbox."""

#: A relay reports under this name all topics to which it may not publish, such as misspelt ones.
FORBIDDEN_TOPICS = "*"
