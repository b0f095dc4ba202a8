"""Names the place of a record as the brokers store it."""

#: A topic's id, a partition and an offset. Users see the topic's name instead; see ``holdfast.text.places``.
PlaceById = tuple[int, int, int]
