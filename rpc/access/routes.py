"""Says which permissions it takes to define a route or to see one."""

from __future__ import annotations

from collections.abc import Iterator

from holdfast.cluster.state.route_view import StoredRoute
from holdfast.common.repartitioning import repartitioned_topics
from holdfast.rpc.access.policy import Need, Policy
from holdfast.v1 import routes_pb2


def to_define(route: str, definition: routes_pb2.RouteDefinition) -> Iterator[Need]:
    """Yield what setting a route takes. The route then reads and writes without any check of its own."""
    yield from _to_read(definition)
    repartitioned = repartitioned_topics(route, (*definition.topics, *definition.patterns))
    for name in filter(None, (*repartitioned, definition.target, definition.dead_letter_topic)):
        yield Need("manage", "topic", name)


def may_see(policy: Policy, route: StoredRoute) -> bool:
    """Tell whether the caller has any grant for a route's target or for one of its sources."""
    definition = route.definition
    names = (definition.target, *definition.topics, *definition.patterns)
    return any(policy.may(Need(None, "topic", name)) for name in names)


def may_read_sources(policy: Policy, definition: routes_pb2.RouteDefinition) -> bool:
    """Tell whether the caller may read all the records that a route reads."""
    return all(map(policy.shows, _to_read(definition)))


def _to_read(definition: routes_pb2.RouteDefinition) -> list[Need]:
    # Patterns are checked like names: a grant that matches a pattern's text covers every topic that the
    # pattern matches.
    return [Need("consume", "topic", name) for name in (*definition.topics, *definition.patterns)]
