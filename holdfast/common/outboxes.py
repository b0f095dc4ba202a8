"""Names what relays, brokers and `doctor` share about the reports of an outbox."""

#: A report under this name stands for the topics to which the relay may not publish, such as misspelt ones.
FORBIDDEN_TOPICS = "*"
