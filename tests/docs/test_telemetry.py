"""The pages, the alert rules and the dashboard name metrics that exist, and the rules fire."""

from __future__ import annotations

import json
import re
import shutil
import subprocess
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest
import yaml

from holdfast.client.telemetry.metrics import ClientMetrics
from holdfast.rpc.settings import load
from holdfast.rpc.telemetry import gauges, metrics, prometheus
from holdfast.testing import fixtures
from holdfast.web import metrics as console

DOCS = Path(__file__).resolve().parents[2] / "docs"
RULES = DOCS / "telemetry" / "alerts.yml"
DASHBOARD = DOCS / "telemetry" / "dashboard.json"

needs_promtool = pytest.mark.skipif(shutil.which("promtool") is None, reason="promtool is not installed")

#: A cluster at peace, as series of Prometheus' test language: a value every 15 s, for 2 hours.
QUIET = {
    'holdfast_erase_waiting{instance="n1"}': "0x480",
    'holdfast_erase_waiting{instance="n2"}': "0x480",
    'up{job="holdfast",instance="n1"}': "1x480",
    'holdfast_cluster_voters{instance="n1"}': "1x480",
    'holdfast_leader{instance="n1"}': "1x480",
    'holdfast_leader{instance="n2"}': "0x480",
    'holdfast_raft_term{instance="n1"}': "1x480",
    'holdfast_has_leader{instance="n1"}': "1x480",
    'holdfast_has_leader{instance="n2"}': "1x480",
    'holdfast_leader_changes_total{instance="n1"}': "1x480",
    'holdfast_follower_lag{peer="n2"}': "3x480",
    'holdfast_standby_lag_seconds{peer="n4"}': "0.2x480",
    'holdfast_storage_writable{instance="n1"}': "1x480",
    'holdfast_storage_disk_free_bytes{instance="n1"}': "50000000000x480",
    'holdfast_storage_used_bytes{instance="n1"}': "10x480",
    'holdfast_storage_quota_bytes{instance="n1"}': "100x480",
    'holdfast_topic_backlog_used{group="g",topic="t"}': "0.4x480",
    'holdfast_archive_damaged_objects{instance="n1"}': "0x480",
    'holdfast_route_waiting{route="r"}': "0x480",
    # The relay has moved from n1 to n2, and a second relay has taken over from the first.
    'holdfast_outbox_oldest_row_seconds{instance="n1",table="o",topic="t"}': "900x480",
    'holdfast_outbox_oldest_row_seconds{instance="n2",table="o",topic="t"}': "0x480",
    'holdfast_outbox_oldest_row_seconds{job="relay",instance="a",table="o"}': "0x200",
    'holdfast_outbox_oldest_row_seconds{job="relay",instance="b",table="o"}': "_x200 1x280",
    'holdfast_archive_failing{instance="n1"}': "0x480",
    'holdfast_archive_lag_seconds{topic="t"}': "3600x480",
    'holdfast_archive_requests_total{instance="n2",outcome="failed"}': "1x470 2x10",
    'holdfast_route_errors_total{route="r"}': "3x480",
    'holdfast_route_missed_total{route="r"}': "0x480",
    'holdfast_group_lag{group="g",topic="t",partition="0"}': "5x480",
    'holdfast_group_overdue_seconds{group="g",topic="t",partition="0"}': "1x480",
    'holdfast_group_members{group="g"}': "1x480",
    'holdfast_settle_acks_total{group="g"}': "0+10x480",
    'holdfast_settle_nacks_total{group="g"}': "0x480",
    'holdfast_deliver_records_total{group="g",topic="t"}': "0+10x480",
    'holdfast_dead_letters_total{group="g"}': "0x480",
    'holdfast_dead_letters_waiting{topic="t.dead"}': "0x480",
    'holdfast_retention_unhandled_total{group="g",topic="t"}': "6x480",
    'holdfast_storage_damage_found_total{instance="n1",table="log"}': "0x480",
    'holdfast_raft_states_differ{instance="n1"}': "0x480",
    'holdfast_clock_jumps_total{instance="n1"}': "0x480",
    'holdfast_clock_ahead_seconds{instance="n1"}': "0x480",
    'holdfast_group_skipped_total{group="f",reason="filter_error"}': "0x480",
    'holdfast_group_skipped_total{group="f",reason="filtered"}': "0+10x480",
    'holdfast_limit_used{limit="topics"}': "0.79x480",
    'holdfast_timers_waiting{topic="t"}': "500000x480",
    'holdfast_timers_waiting{topic="u"}': "1x480",
    'holdfast_timers_overdue_seconds{topic="t"}': "0.1x480",
    'holdfast_open_files{instance="n1"}': "100x480",
    'holdfast_open_files_limit{instance="n1"}': "65536x480",
    'holdfast_rejections_total{call="publish",reason="OVERLOADED"}': "0x480",
    'holdfast_publish_duration_seconds_bucket{le="0.5"}': "0+100x480",
    'holdfast_publish_duration_seconds_bucket{le="1"}': "0+100x480",
    'holdfast_publish_duration_seconds_bucket{le="+Inf"}': "0+100x480",
}
BRIEF_TROUBLE = "the new leader is not scraped yet"
#: What changes, and the alerts that fire at the end. Each alert's plain case is in test_every_rule.py.
TROUBLE: dict[str, tuple[dict[str, str], set[str]]] = {
    "none": ({}, set()),
    "no majority": (
        {
            'holdfast_leader{instance="n1"}': "1x460 0x20",
            'holdfast_has_leader{instance="n1"}': "1x460 0x20",
            'holdfast_has_leader{instance="n2"}': "1x460 0x20",
        },
        {"HoldfastNoLeader"},
    ),
    BRIEF_TROUBLE: ({f'holdfast_has_leader{{instance="n{n}"}}': "1x478 0 0" for n in (1, 2)}, set()),
    "a filter fails on all records": (
        {'holdfast_group_skipped_total{group="f",reason="filter_error"}': "0+10x480"},
        {"HoldfastFilterFails"},
    ),
    "two topics together hold nearly all delayed records": (
        {'holdfast_timers_waiting{topic="u"}': "400000x480"},
        {"HoldfastDelayedNearlyFull"},
    ),
    "an erase waits across a change of leader": (
        {
            'holdfast_erase_waiting{instance="n1"}': "1x470 0x10",
            'holdfast_erase_waiting{instance="n2"}': "0x472 1x8",
        },
        {"HoldfastEraseStuck"},
    ),
    "downloads fail": (
        {'holdfast_archive_requests_total{instance="n2",outcome="failed"}': "0+1x480"},
        {"HoldfastArchiveFails"},
    ),
    "a dead letter before the group's first scrape": (
        {'holdfast_dead_letters_total{group="g"}': "_x470 1x10"},
        {"HoldfastDeadLetters"},
    ),
    "an old dead letter, and a gap in the scrapes": (
        {'holdfast_dead_letters_total{group="g"}': "1x420 _x50 1x10"},
        set(),
    ),
    "the first dead letter": (
        {'holdfast_dead_letters_total{group="g"}': "0x470 1x10"},
        {"HoldfastDeadLetters"},
    ),
    "the only member has left": (
        {
            'holdfast_group_members{group="g"}': "1x400 0x80",
            'holdfast_settle_acks_total{group="g"}': "0+10x400 4000x80",
            'holdfast_group_overdue_seconds{group="g",topic="t",partition="0"}': "1x400 1+15x80",
        },
        {"HoldfastGroupWithoutMembers"},
    ),
    "a relay cannot reach the brokers": (
        {'holdfast_outbox_oldest_row_seconds{job="relay",instance="b",table="o"}': "0x440 15+15x40"},
        {"HoldfastOutboxLate"},
    ),
    "the last relay dies": (
        {'holdfast_outbox_oldest_row_seconds{job="relay",instance="b",table="o"}': "0x400"},
        {"HoldfastRelayMissing"},
    ),
    "the brokers' states differ": (
        {'holdfast_raft_states_differ{instance="n1"}': "0x470 1x10"},
        {"HoldfastStatesDiffer"},
    ),
    "a disk rots": (
        {'holdfast_storage_damage_found_total{instance="n1",table="log"}': "_x470 1x10"},
        {"HoldfastDamagedRows"},
    ),
    "dead letters wait, and the leader changes": (
        {'holdfast_dead_letters_waiting{topic="t.dead"}': "3x200 _x3 3x300"},
        set(),  # not for a day yet
    ),
    "refusals": (
        {'holdfast_rejections_total{call="publish",reason="OVERLOADED"}': "0+5x480"},
        {"HoldfastPublishRefused"},
    ),
}


def of_clients() -> set[str]:
    """Names of the metrics of programs."""
    meter = Mock()
    ClientMetrics(meter)
    return {call.args[0] for call in meter.method_calls}


def known() -> set[str]:
    """Every metric's name in Prometheus."""
    instruments = prometheus.Instruments()
    metrics.handlers(instruments)
    found = {prometheus.full_name(each.name, each.unit, counts=each.counts) for each in gauges.GAUGES}
    for each in instruments:
        parts = ("_bucket", "_count", "_sum") if each.kind == "histogram" else ("",)
        found |= {each.name + part for part in parts}
    return found


def test_pages_name_the_metrics_of_programs_and_no_other() -> None:
    names = {name for name in of_clients() if name.startswith("messaging.")}
    assert len(names) == 4
    found = {
        page.name: set(re.findall(r"\bmessaging\.(?:client|process)\.[\w.]+\w", page.read_text()))
        for page in DOCS.rglob("*.md")
    }
    assert found["metrics.md"] == names
    assert set().union(*found.values()) == names


@pytest.mark.parametrize("path", [RULES, DASHBOARD], ids=lambda path: path.name)
def test_rules_and_dashboard_name_metrics_that_exist(path: Path) -> None:
    named = set(re.findall(r"\b(?:holdfast|messaging)_\w+", path.read_text()))
    assert len(named) > 10
    assert named <= known()


def test_pages_name_only_metrics_that_exist() -> None:
    names = {*known(), *console.DESCRIPTIONS, *(re.sub("_(bucket|count|sum)$", "", name) for name in known())}
    names.update(vars(fixtures))  # The fixtures for pytest have the same prefix.
    names.update(("holdfast_inbox", "holdfast_outbox"))  # So have the tables in a user's database.
    for page in (*DOCS.rglob("*.md"), DOCS.parent / "README.md"):
        assert set(re.findall(r"`(?:\w+\()*(holdfast_\w+)", page.read_text())) - names == set(), page


def test_no_two_metrics_share_a_help_text() -> None:
    instruments = prometheus.Instruments()
    metrics.handlers(instruments)
    texts = [each.description for each in (*instruments, *gauges.GAUGES)]
    assert len(set(texts)) == len(texts)


def filled(query: str) -> str:
    """Return a query as Grafana sends it while the group `g` is chosen."""
    return query.replace("$__rate_interval", "1m").replace("$group", "g")


def test_every_panel_about_groups_obeys_the_filter() -> None:
    dashboard = json.loads(DASHBOARD.read_text())
    assert "group" in [each["name"] for each in dashboard["templating"]["list"]]
    queries = [target["expr"] for panel in dashboard["panels"] for target in panel.get("targets", ())]
    assert [query for query in queries if ("by (group" in query) != ('{group=~"$group"}' in query)] == []


@needs_promtool
def test_queries_of_the_dashboard_parse(tmp_path: Path) -> None:
    panels = json.loads(DASHBOARD.read_text())["panels"]
    queries = [target["expr"] for panel in panels for target in panel.get("targets", ())]
    assert len(queries) > 10
    rules = [{"record": f"q{at}", "expr": filled(query)} for at, query in enumerate(queries)]
    _promtool("check", tmp_path, {"groups": [{"name": "dashboard", "rules": rules}]})


@needs_promtool
@pytest.mark.parametrize(
    ("title", "legend", "labels", "value"),
    [
        ("Brokers down or without a leader", "down", "{}", 1),
        ("Brokers down or without a leader", "without a leader", "{}", 0),
        ("Refused calls per second", "all", "{}", 0),
        # With the leader's name in it, each change of leader would begin another line.
        ("Largest topics", "{{topic}}", '{topic="t"}', 500),
        ("Unsettled records", "{{group}} {{topic}}", '{group="g",topic="t"}', 7),
        ("Stuck records", "{{group}} {{topic}}", '{group="g",topic="t"}', 3),
        ("Records that routes have not read", "{{route}}", '{route="r"}', 9),
        ("Records copied per second", "{{route}}", '{route="r"}', 0),
        ("Age of the oldest late row", "{{table}} {{database}}", '{table="o",database="d"}', 0),
        ("Time since a relay read the outbox", "{{table}} {{database}}", '{table="o",database="d"}', 5),
    ],
)
def test_panels_after_the_leader_was_killed(
    title: str, legend: str, labels: str, value: int, tmp_path: Path
) -> None:
    stored = {
        'up{job="holdfast",instance="n1"}': "1 0 0",
        'up{job="holdfast",instance="n2"}': "1 1 1",
        'holdfast_has_leader{instance="n1"}': "1 stale",
        'holdfast_has_leader{instance="n2"}': "1 1 1",
        'holdfast_topic_bytes{instance="n1",topic="t"}': "400 stale",
        'holdfast_topic_bytes{instance="n2",topic="t"}': "_ 500 500",
        # The broker n3 led before n2, and its series have not gone yet.
        'holdfast_group_lag{instance="n3",group="g",topic="t",partition="0"}': "7",
        'holdfast_group_lag{instance="n2",group="g",topic="t",partition="0"}': "_ 7 7",
        'holdfast_group_stuck{instance="n3",group="g",topic="t",partition="0"}': "1",
        'holdfast_group_stuck{instance="n2",group="g",topic="t",partition="0"}': "_ 1 1",
        'holdfast_group_stuck{instance="n2",group="g",topic="t",partition="1"}': "_ 2 2",
        'holdfast_group_stuck{instance="n2",group="other",topic="t",partition="0"}': "_ 5 5",
        'holdfast_route_lag{instance="n3",route="r"}': "9",
        'holdfast_route_lag{instance="n2",route="r"}': "_ 9 9",
        'holdfast_route_routed_total{instance="n1",route="r"}': "800 stale",
        'holdfast_route_routed_total{instance="n2",route="r"}': "_ 900 900",
        'holdfast_outbox_oldest_row_seconds{instance="n3",table="o",database="d",topic="t"}': "400",
        'holdfast_outbox_oldest_row_seconds{instance="n2",table="o",database="d",topic="t"}': "_ 0 0",
        'holdfast_outbox_unread_seconds{instance="n3",table="o",database="d"}': "70 85 100",
        'holdfast_outbox_unread_seconds{instance="n2",table="o",database="d"}': "_ 20 5",
    }
    (panel,) = (each for each in json.loads(DASHBOARD.read_text())["panels"] if each["title"] == title)
    (query,) = (each["expr"] for each in panel["targets"] if each["legendFormat"] == legend)
    shown = {
        "expr": filled(query),
        "eval_time": "30s",
        "exp_samples": [{"labels": labels, "value": value}],
    }
    series = [{"series": name, "values": values} for name, values in stored.items()]
    test = {"interval": "15s", "input_series": series, "promql_expr_test": [shown]}
    _promtool("test", tmp_path, {"evaluation_interval": "15s", "tests": [test]})


@pytest.mark.release(but=["none", "no majority"])
@needs_promtool
@pytest.mark.parametrize("trouble", TROUBLE)
def test_alerts_fire_when_they_should(trouble: str, tmp_path: Path) -> None:
    changed, alerts = TROUBLE[trouble]
    assert changed.keys() <= QUIET.keys()
    series = [{"series": name, "values": values} for name, values in (QUIET | changed).items()]
    firing = {
        "expr": 'count by (alertname) (ALERTS{alertstate="firing"})',
        "eval_time": "2h",
        "exp_samples": [{"labels": f'{{alertname="{name}"}}', "value": 1} for name in sorted(alerts)],
    }
    test = {"interval": "15s", "input_series": series, "promql_expr_test": [firing]}
    # Evaluations take most of the time. Only this case is about a wait of less than a minute.
    every = "15s" if trouble == BRIEF_TROUBLE else "1m"
    _promtool("test", tmp_path, {"rule_files": [str(RULES)], "evaluation_interval": every, "tests": [test]})


@needs_promtool
def test_dead_letters_that_wait_for_a_day_raise_an_alert_across_a_change_of_leader(tmp_path: Path) -> None:
    series = {"series": 'holdfast_dead_letters_waiting{topic="t.dead"}', "values": "3x700 stale _x2 3x800"}
    firing = {
        "expr": 'count(ALERTS{alertname="HoldfastDeadLettersWait",alertstate="firing"})',
        "eval_time": "25h",
        "exp_samples": [{"labels": "{}", "value": 1}],
    }
    test = {"interval": "1m", "input_series": [series], "promql_expr_test": [firing]}
    (group,) = yaml.safe_load(RULES.read_text())["groups"]
    group["rules"] = [rule for rule in group["rules"] if rule.get("alert") == "HoldfastDeadLettersWait"]
    (alone := tmp_path / "alone.yml").write_text(json.dumps({"groups": [group]}))
    _promtool("test", tmp_path, {"rule_files": [str(alone)], "tests": [test]})


def _promtool(command: str, folder: Path, content: dict[str, Any]) -> None:
    path = folder / "rules.yml"
    path.write_text(json.dumps(content))  # JSON is YAML
    done = subprocess.run(
        ["promtool", command, "rules", path], capture_output=True, text=True, timeout=60, check=False
    )
    assert done.returncode == 0, done.stdout + done.stderr


def test_the_compose_file_names_files_and_settings_that_exist() -> None:
    compose = (DOCS / "telemetry" / "compose.yml").read_text()
    mounted = re.findall(r"- \./([\w./-]+):", compose)
    assert mounted
    assert all((DOCS.parent / path).is_file() for path in mounted)
    settings = dict(re.findall(r"^  (HOLDFAST_\w+): \"?([^\"\n]+)", compose, flags=re.MULTILINE))
    telemetry = load(env=settings).telemetry
    assert telemetry.enabled
    assert not telemetry.otlp_metrics, "Jaeger takes no metrics"
    assert "--memory.max-traces=" in compose, "Jaeger would fill the memory"
    port = telemetry.prometheus.rpartition(":")[2]
    targets = re.findall(r"(n\d):(\d+)", (DOCS / "telemetry" / "prometheus.yml").read_text())
    assert targets == [(node, port) for node in ("n1", "n2", "n3")]
