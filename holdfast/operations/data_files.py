"""Judges how the brokers read their data files, and how well they fill them."""

from collections.abc import Iterator

from holdfast import ClusterHealth
from holdfast.operations.findings import Finding


def of_hints(health: ClusterHealth) -> Iterator[Finding]:
    """Yield one finding for each reason why brokers read cold data without hints."""
    brokers: dict[str, list[str]] = {}
    for broker in health.brokers:
        if broker.info is not None and broker.info.hints_off:
            brokers.setdefault(broker.info.hints_off, []).append(broker.node_id)
    for advice, names in brokers.items():
        title = f"Reads of old data may delay other calls on {', '.join(names)}"
        yield Finding("hints_off", "warn", title, advice)
