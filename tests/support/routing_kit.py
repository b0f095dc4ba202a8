"""A replica with a router, and operations on routes, for tests."""

from __future__ import annotations

import math

from holdfast.cluster.commands import encode_op
from holdfast.cluster.delivery.dead_letters.record_format import Plain, append_op, column
from holdfast.cluster.routing.router import Router
from holdfast.cluster.state.route_view import describe_routes, find_route
from holdfast.conditions.budget import Budget
from holdfast.errors import from_reason
from holdfast.records import decode_batch
from holdfast.storage import journal, partitions, topics
from holdfast.v1 import log_pb2, routes_pb2

from .replica_kit import Replica


def set_route(name, *sources, to, earliest=True, checked=None, **fields):
    definition = routes_pb2.RouteDefinition(target=to, **fields)
    for source in sources:
        (definition.patterns if "*" in source else definition.topics).append(source)
    op = log_pb2.SetRouteOp(name=name, definition=definition, earliest=earliest, checked_target=checked or to)
    return encode_op(log_pb2.Op(set_route=op))


def delete_route(name, target):
    return encode_op(log_pb2.Op(delete_route=log_pb2.DeleteRouteOp(name=name, checked_target=target)))


def record(value, key=b"", **headers):
    return Plain(key, value, 7, tuple((name, text.encode()) for name, text in headers.items()))


class Routed(Replica):
    """A replica whose router runs when the test says so. ``now`` is the router's time."""

    def __init__(self, *names, **options):
        super().__init__(**options)
        self.now = 0.0
        self.router = Router()
        for name in names:
            self.topic(name, 2)

    @property
    def index(self):
        return journal.read_meta(self.w).last_index

    def publish(self, topic, *records, partition=0):
        op, batches = append_op(topics.find(self.w, topic).id, [(partition, each) for each in records])
        self.do(encode_op(log_pb2.Op(append=op), batches))

    def records(self, topic):
        row, found = topics.find(self.w, topic), []
        for number in range(row.partitions):
            for at in partitions.index_scan(self.w, row.id, number, 0):
                batch = decode_batch(partitions.read_batch(self.w, at))
                found += [column(batch, index) for index in range(batch.count)]
        return found

    def values(self, topic):
        return [each.value for each in self.records(topic)]

    def route(self, name):
        return next(describe_routes(self.w, [find_route(self.w, name)], positions=True))

    def plan(self, router=None, horizon=None):
        """Return the steps of one round."""
        router = router or self.router
        router.touch(router.load(self.w), horizon or self.index)
        while router.scan(self.w, self.now, self.time_us, Budget()):
            pass
        return router.steps(self.now)

    def commit(self, steps, router=None):
        router = router or self.router
        for step in steps:
            (result,) = self.run(step.framed).results
            if result.HasField("error"):
                router.refused(step, from_reason(result.error.reason, result.error.message), self.now)
            else:
                router.stored(step)

    def drain(self):
        """Run rounds until the routes have passed everything."""
        for _ in range(1_000):
            steps = self.plan()
            self.commit(steps)
            if not steps and self.router.due() == math.inf:
                return
            self.now += 1
        raise AssertionError("the routes never come to rest")
