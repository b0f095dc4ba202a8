"""The table of limits agrees with those that brokers enforce."""

from __future__ import annotations

import re
from pathlib import Path

from holdfast.cluster.configuration import MAX_MEMBERS
from holdfast.cluster.group_definition import MAX_PATTERNS, MAX_TOPICS
from holdfast.cluster.levels import LATEST
from holdfast.cluster.names import MAX_NAME
from holdfast.cluster.state.limits import limits_of
from holdfast.rpc.settings import Delivery

PAGE = (Path(__file__).resolve().parents[2] / "docs" / "reference" / "limits.md").read_text()

ROWS = {
    "topics": "max_topics",
    "partitions of a topic": "max_partitions_per_topic",
    "partitions of all topics": "max_partitions",
    "a topic's maximum record size": "max_record_bytes",
    "[backlog limits](../operate/overload.md#backlog-limits) of a topic": "max_backlog_limits",
    "groups": "max_groups",
    "named replays, including finished ones": "max_named_replays",
    "routes": "max_routes",
    "source topics, summed over all routes": "max_route_sources",
    "members of a group": "max_members_per_group",
    "members of all groups": "max_members",
    "partitions that a group reads, summed over all groups": "max_flows",
    "records that wait for a retry, in all groups": "max_retries",
    "partitions, failed records and blocks of acks that are saved for undos": "max_saved_rows",
    "distance from a partition's oldest unsettled record to its newest settled record": "max_settled_ahead",
    "idempotency keys that a topic remembers": "max_idempotency_keys_per_topic",
    "idempotency keys of all topics": "max_idempotency_keys",
    "clients that publish to a partition, summed over all partitions": "max_producers",
    "size of the records that one transaction publishes": "max_transaction_bytes",
    "grants": "max_grants",
    "tokens": "max_tokens",
    "quotas": "max_quotas",
    "delayed records of all topics": "max_delayed",
    "size of all delayed records": "max_delayed_bytes",
    "records that one transaction delays or cancels": "max_delay_changes",
    "schedules": "max_schedules",
    "keys in one call of `erase`": "max_erase_keys",
    "erases and withdrawals that run at once": "max_running_erasures",
    "size of the list of finished erases, which brokers keep for backups": "max_erasure_bytes",
}


def test_every_number_is_the_one_that_is_enforced() -> None:
    table = PAGE.partition("<!-- limits: begin -->")[2].partition("<!-- limits: end -->")[0]
    shown = dict(re.findall(r"^\| ([a-z\[][^|]*) \| ([^|]+) \|", table, re.MULTILINE))
    limits = limits_of(LATEST)
    expected = {
        "brokers": str(MAX_MEMBERS),
        "topics listed in a group's definition": str(MAX_TOPICS),
        "topic patterns of a group": str(MAX_PATTERNS),
    }
    for row, name in ROWS.items():
        value = getattr(limits, name)
        expected[row] = f"{value >> 20:,} MiB" if name.endswith("_bytes") else f"{value:,}"
    assert shown == expected


def test_the_length_of_names_is_the_one_that_is_enforced() -> None:
    assert f"have 1 to {MAX_NAME} letters" in PAGE


def test_the_limits_of_a_broker_are_its_defaults() -> None:
    shown = dict(re.findall(r"^\| `delivery\.(\w+)` \| [^|]+ \| ([\d,]+) \|", PAGE, re.MULTILINE))
    assert shown == {
        name: f"{getattr(Delivery(), name):,}" for name in ("max_sessions", "max_receivers_per_group")
    }
