"""Names what relays, brokers and `doctor` share about the reports of an outbox."""

#: A relay uses this name to report all topics that it has no grant for, such as misspelt ones.
FORBIDDEN_TOPICS = "*"
#: A broker keeps a report for this many seconds. Relays repeat their reports, so an older one is outdated.
REPORT_SECONDS = 300
#: The name of a table, database, topic or line in a report has at most this many characters.
MAX_NAME = 255
#: A report names at most this many lines that publish outside of a transaction, and a broker keeps as many.
MAX_LINES = 100
