"""Every limit on a cluster's totals is measured, and ordinary loads stay far below the limits."""

from dataclasses import fields

import pytest

from holdfast import Activity
from holdfast.cluster.levels import LATEST
from holdfast.cluster.state import limits
from holdfast.cluster.state.limits import StateLimits
from holdfast.cluster.state.totals import read_totals
from holdfast.operations.findings import of_totals
from holdfast.storage import cursors, producers
from tests.support.replica_kit import Replica, append, keyed

#: These bound one operation, topic or group. The oldest erases and changes make room, so neither refuses.
#: A seek without room for its saved rows says so itself, and goes on.
NO_TOTALS = {
    *("max_partitions_per_topic", "default_partitions", "max_record_bytes", "max_members_per_group"),
    *("max_settled_ahead", "max_settle_runs", "max_settle_retries", "max_dead_bytes", "max_audit_bytes"),
    *("max_transaction_bytes", "max_batches_per_append", "max_grants_per_change", "max_backlog_limits"),
    *("max_delay_changes", "max_erase_keys", "max_erasure_bytes", "step_rows", "scan_rows"),
    *("max_unlisted_bytes", "max_saved_rows"),
}


def test_every_total_is_measured_once(monkeypatch):
    numbers = {each.name: n for n, each in enumerate(fields(StateLimits)) if each.name not in NO_TOTALS}
    monkeypatch.setitem(limits._OF_LEVEL, LATEST, StateLimits(**numbers))
    assert sorted(each.maximum for each in read_totals(Replica().w)) == list(numbers.values())


def test_totals_count_what_is_stored():
    replica = Replica()
    for name, keys in ("a", "xyz"), ("b", "vw"):
        replica.do(keyed(replica.topic(name, 2, idempotency_ttl_ms=1_000), (0, keys)))
    used = {each.name: each.used for each in read_totals(replica.w) if each.used}
    assert used == {"topics": 2, "partitions": 4, "idempotency_keys": 5, "idempotency_keys_of_one_topic": 3}


@pytest.mark.parametrize(("used", "levels"), [(79, []), (80, ["warn"]), (100, ["bad"])])
def test_a_finding_begins_at_80_percent(used, levels):
    assert [each.level for each in of_totals(Activity(limits=(("topics", used, 100, "delete"),)))] == levels


@pytest.mark.parametrize("level", [5, 6])
def test_ten_times_the_ordinary_loads_fit_and_older_levels_name_the_upgrade(level, monkeypatch):
    replica = Replica(level=level)
    topic_id = replica.topic("t", 1, idempotency_ttl_ms=86_400_000)
    cursors.add_idempotency_entries(replica.w, topic_id, 120 * 86_400)
    monkeypatch.setattr(producers, "count", lambda _: 17 * 7 * 86_400)
    for result in replica.run(keyed(topic_id, (0, "a")), append(topic_id, [(0, 1)], producer=7)).results:
        assert result.HasField("error") == ("holdfast cluster upgrade" in result.error.message) == (level < 6)
