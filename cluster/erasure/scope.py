"""Works out which topics a withdrawal covers, and which headers it may believe in each of them."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Sequence

from holdfast.cluster.delivery.log.cuts import applied_history
from holdfast.cluster.erasure.copies import CopyPaths
from holdfast.cluster.state.results import topic_message
from holdfast.cluster.state.route_view import scan_routes
from holdfast.cluster.state.withdrawal import check_withdrawable, last_offsets, not_before_cut
from holdfast.storage import journal, lineage, partitions, topics, views
from holdfast.storage.port import Reader
from holdfast.storage.topics import TopicRow
from holdfast.v1 import erasures_pb2


def scope_of(r: Reader, topic: TopicRow) -> erasures_pb2.WithdrawalScope:
    """Return the scope of a withdrawal from a topic, at the cut that the reader shows.

    Raises:
        HoldfastError: nothing may be withdrawn from the topic.
    """
    check_withdrawable(topic)
    paths, existing = CopyPaths(r), {each.name: each for each in topics.scan(r)}
    reached = sorted(paths.reached_from([topic.name]) & existing.keys() - {topic.name})
    reasons = {name: reason for name in reached if (reason := _reason_to_skip(existing[name]))}
    covered = paths.reached_from([topic.name], not_through=reasons) - reasons.keys()
    rows = [topic, *(existing[name] for name in reached if name in covered)]
    scope = erasures_pb2.WithdrawalScope(topics=describe(r, rows, paths))
    scope.cut.history, scope.cut.index = applied_history(r), journal.read_meta(r).applied_index
    for name in reached:
        if name not in covered:
            scope.skipped.add(name=name, reason=reasons.get(name, "its copies come through a skipped topic"))
    return scope


def earlier_copies(r: Reader, topic: TopicRow, earlier: Collection[str]) -> list[str]:
    """List the other topics that may hold a topic's records from the time when they were in earlier topics.

    Args:
        earlier: the sources of a repartitioning, and the topic's own name for a deleted topic of that name.
    """
    paths, existing = CopyPaths(r, only_past=True), {each.name: each for each in topics.scan(r)}
    sources, found = set(lineage.sources(r, topic.id)), set[str]()
    if origins := {name for name in earlier if sources & {name, lineage.ANY_TOPIC}} - {topic.name}:
        # A record names only its last repartitioning. The topic has inherited the sources of a deleted one.
        origins |= sources - existing.keys() - {lineage.ANY_TOPIC}
        found = paths.reached_from(origins, not_through=[topic.name])
    if topic.name in earlier and topics.deleted(r, topic.name)[0]:
        older = {name for name, each in existing.items() if each.id < topic.id}
        found |= paths.reached_from(paths.targets(topic.name) & older, not_through=[topic.name])
    return sorted(found & existing.keys() - {topic.name})


def check_before_cut(r: Reader, given: erasures_pb2.Withdrawal) -> None:
    """Refuse a list with a record from after its cut. The search would leave it, but remove its copies.

    Raises:
        InvalidArgumentError: there is such a record.
    """
    for topic in given.topics:
        for partition, offset in last_offsets(topic.blocks).items():
            row = partitions.index_at(views.waiting_outline(r), topic.id, partition, offset)
            if (
                row is not None
                and row.chunk is None
                and not row.is_hole
                and row.appended_at > given.cut.index
            ):
                raise not_before_cut(topic.name, partition, offset)


def describe(r: Reader, covered: Sequence[TopicRow], paths: CopyPaths) -> list[erasures_pb2.CoveredTopic]:
    """Say for each covered topic what ``CopyRule`` needs to know about it."""
    sources: defaultdict[str, set[str]] = defaultdict(set)
    for topic in covered:
        direct = paths.targets(topic.name)
        # A redriven copy comes from a dead-letter topic, but names the record that failed.
        for target in direct.union(*map(paths.targets, direct & paths.dead_letter_topics)):
            sources[target].add(topic.name)
    routes = [route for route in scan_routes(r) if route.sources(covered)]
    return [
        erasures_pb2.CoveredTopic(
            name=topic.name,
            id=topic.id,
            created_at_us=topic.created_at_us,
            sources=sorted(sources[topic.name]),
            has_dead_letters=topic.name in paths.dead_letter_topics,
            foreign_routes={
                route.name: route.row.defined_at_us
                for route in routes
                if route.definition.target != topic.name and any(map(route.reads, sources[topic.name]))
            },
        )
        for topic in covered
    ]


def _reason_to_skip(topic: TopicRow) -> str:
    if topic.compact_after_ms:
        return "it is compacted"
    return "it is protected" if topic_message(topic).limits.protected else ""
