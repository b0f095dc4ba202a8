"""Starts and kills the members of a group, so that its records become suspects."""

from itertools import count

from holdfast.v1 import bus_pb2

from .live_kit import Client, World, definition

JOINED = {}
EARLIER_WORKER = {"own_topics": True, "key_runs": True}
SHARING_WORKER = {**EARLIER_WORKER, "announces_suspects": True}
WORKER = {**SHARING_WORKER, "is_only_handler": True}


class Group:
    """Starts members of a group that has records in each partition."""

    def __init__(self, ordering=bus_pb2.ORDERING_NONE, *, attempts=1, partitions=1, records=2, **fields):
        self.world = World({"t": partitions, "dead": 1})
        # The backoff of a charged crash is over when the next member starts.
        retry = bus_pb2.RetryPolicy(max_attempts=attempts, initial_ms=100, max_ms=100)
        self.definition = definition(
            ordering=ordering, retry=retry, dead_letter_topic="dead", ack_timeout_ms=5_000, **fields
        )
        self._names = count()
        for partition in range(partitions if records else 0):
            self.world.publish("t", partition, *(b"%d" % (n % 7) for n in range(records)))

    def start(self, **start):
        member = Client(self.world, f"m{next(self._names)}", definition=self.definition, **start)
        self.world.settle_down()
        return member

    def lose(self, *members, silently=False):
        if silently:
            self.world.advance(5.1)
        for member in members:
            member.disconnect()
        self.world.advance(2)

    def rows(self):
        return {offset: (row.attempts, row.state) for offset, row in self.world.retries().items()}
