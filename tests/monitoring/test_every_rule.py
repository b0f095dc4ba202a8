"""Every alert rule works with the Prometheus Operator's labels, with rare scrapes, and across an election.

Each situation is a cluster in a namespace of its own, so one run of promtool evaluates all of them.
A new alert needs an entry in ``INCIDENTS``.
"""

import json
import re
from collections import defaultdict
from typing import NamedTuple

import pytest
import yaml

from tests.support.prometheus import RULES, alert_rules, firing_labels, needs_promtool

#: An incident begins, the leader changes from n1 to n2, and the incident is cured, at these seconds.
BEGIN, ELECTION, CURE, END = (60 * minute for minute in (4, 22, 32, 49))
#: No broker leads for this many seconds. A new leader takes a call for hung after ``HUNG`` seconds.
GAP, HUNG = 60, 300


def during(value, otherwise=0):
    return lambda now: value if BEGIN <= now < CURE else otherwise


def age(now):
    return now - BEGIN if BEGIN <= now < CURE else 0


def total(per_second):
    """Return a counter that grows during the incident."""
    return lambda now: per_second * (min(max(now, BEGIN), CURE) - BEGIN)


def once(now):
    """Return a counter that appears shortly before the election."""
    return 1 if now >= ELECTION - 120 else None


def hung(value, while_timed_afresh):
    return lambda now: while_timed_afresh if 0 <= now - ELECTION - GAP < HUNG else during(value)(now)


class Situation(NamedTuple):
    """Holds series by their names without "holdfast_". A value is a number or a function of the time.

    Attributes:
        leader: what the broker that leads exports.
        counted: counters of which each broker has the part that it counted as the leader.
        n3: what the broker n3 exports, which never leads.
        minutes: the alert ends within this time after the cure.
        until: the alert fires at least until this second.
    """

    leader: dict = {}
    counted: dict = {}
    n3: dict = {}
    minutes: int = 1
    until: int = CURE - 60


GROUP, PARTITION = '{group="g"}', '{group="g",topic="t",partition="0"}'
OVERDUE, MEMBERS = f"group_overdue_seconds{PARTITION}", f"group_members{GROUP}"
STUCK, RUNNING, LAG = (f"group_{name}{PARTITION}" for name in ("stuck", "running", "lag"))
ACKS, AGE = f"settle_acks_total{GROUP}", f"group_lag_seconds{PARTITION}"
PAUSED = f"group_paused_seconds{GROUP}"
LOOP_LAG = "process_loop_lag_seconds"
BUCKET = 'publish_duration_seconds_bucket{{le="{}"}}'.format
UNNAMED, SHOP, REPORTS, OWN_UNNAMED, OWN_SHOP, OWN_REPORTS = (
    f'outbox_{metric}_seconds{{table="o"{database}}}'
    for metric in ("unread", "oldest_row")
    for database in ("", ',database="shop"', ',database="reports"')
)
WORKS = {ACKS: lambda now: now}
STANDS = {ACKS: lambda now: now - total(1)(now)}

#: Maps the name of an alert, and a remark if it has several entries, to an incident that raises only it.
INCIDENTS = {
    "BrokerDown": Situation(n3={"up": during(0, 1)}),
    "BrokerCutOff": Situation(n3={"has_leader": during(0, 1)}),
    "LeaderChanges": Situation(n3={"leader_changes_total": total(1 / 60)}, minutes=10),
    "FollowerBehind": Situation({'follower_lag{peer="n3"}': during(20_000)}),
    "StandbyBehind": Situation({'standby_lag_seconds{peer="n4"}': age}),
    "ArchiveFails": Situation({"archive_failing": during(1)}),
    "ArchiveDamaged": Situation({"archive_damaged_objects": during(1)}),
    "ArchiveBehind": Situation({'archive_lag_seconds{topic="t"}': during(9000)}),
    "EraseStuck": Situation({"erase_waiting": during(1)}, minutes=3),
    "BackupStopped": Situation(n3={"backup_last_timestamp_seconds": lambda now: -1e5 * (now < CURE)}),
    "CertificateExpires": Situation({'certificate_remaining_seconds{holder="client"}': during(9, 1e7)}),
    "TokenExpires": Situation({"tokens_expiring": during(1)}),
    "TokenExpired": Situation({"tokens_expired_in_use": during(1)}),
    "StorageFull": Situation({"storage_writable": during(0, 1)}),
    "StorageNearlyFull": Situation(n3={"storage_used_bytes": during(95), "storage_quota_bytes": 100}),
    "PublishRefused": Situation(
        counted={'rejections_total{call="publish",reason="OVERLOADED"}': total(0.2)}, minutes=5
    ),
    "PublishSlow": Situation(
        counted={BUCKET(0.5): 0, BUCKET(1): total(1), BUCKET("+Inf"): total(1)}, minutes=5
    ),
    "LeaderSaturated": Situation({LOOP_LAG: during(0.04, 0.001)}),
    "BacklogFull": Situation({'topic_backlog_used{group="g",topic="t"}': during(1)}),
    "GroupWithoutMembers": Situation({OVERDUE: age, MEMBERS: during(0, 1)}, STANDS),
    "GroupStandsStill": Situation({OVERDUE: age, MEMBERS: 1}, STANDS),
    "GroupStandsStill, in a deadlock": Situation(
        {OVERDUE: age, MEMBERS: 1, LAG: during(500), RUNNING: hung(0, 4)}, STANDS
    ),
    "GroupStandsStill, and is cured while the new leader times the calls": Situation(
        {OVERDUE: during(200), MEMBERS: 1, LAG: 500, RUNNING: lambda now: 4 * (now >= ELECTION)},
        {ACKS: lambda now: max(0, now - ELECTION - 300)},
        minutes=-3,
        until=ELECTION + 300,
    ),
    "KeyStuck": Situation({STUCK: during(1), MEMBERS: 1}, WORKS, minutes=2),
    "KeyStuck, with a lag that two leaders together would put above 100": Situation(
        {STUCK: during(1), OVERDUE: lambda now: min(age(now), 200), MEMBERS: 1, LAG: 60}, STANDS, minutes=2
    ),
    "KeyStuck, in a call that hangs while other keys flow": Situation(
        {STUCK: hung(1, 0), RUNNING: 2, AGE: age, OVERDUE: 0, MEMBERS: 1}, WORKS, minutes=2
    ),
    "KeyStuck, and is cured during the election": Situation(
        {STUCK: lambda now: now < ELECTION, RUNNING: 2, AGE: 1, MEMBERS: 1}, WORKS, minutes=-5, until=ELECTION
    ),
    "GroupLate": Situation({OVERDUE: age, MEMBERS: 1}, WORKS),
    "LagLeftOut": Situation({'metrics_left_out{kind="lagging_partitions"}': during(40)}),
    "GroupPaused": Situation({PAUSED: during(90_000, None)}),
    "RetentionHalfUsed, in a paused group": Situation(
        {PAUSED: 600, 'retention_used{kind="group",reader="g",topic="t"}': during(0.6, None)}
    ),
    "RecordsLostToRetention, in a paused group": Situation(
        {PAUSED: 600}, {'retention_unhandled_total{group="g",topic="t"}': once}, minutes=5
    ),
    "TimersOverdue": Situation({'timers_overdue_seconds{topic="t"}': age}),
    "DelayedNearlyFull": Situation({'timers_waiting{topic="t"}': during(900_000)}),
    "LimitNearlyReached": Situation({'limit_used{limit="topics"}': during(0.9)}),
    "RetryStorm": Situation(
        counted={f"settle_nacks_total{GROUP}": total(1), f"deliver_records_total{GROUP}": lambda now: now},
        minutes=3,
    ),
    "DeadLetters": Situation(counted={f"dead_letters_total{GROUP}": total(1)}, minutes=5),
    "DeadLetters, once": Situation(counted={f"dead_letters_total{GROUP}": once}, until=ELECTION + 120),
    "RetentionHalfUsed": Situation({'retention_used{kind="group",reader="g",topic="t"}': during(0.6, None)}),
    "RecordsLostToRetention": Situation(
        counted={'retention_unhandled_total{group="g",topic="t"}': once}, minutes=5
    ),
    "DeadLettersWait": Situation({'dead_letters_waiting{topic="t"}': during(3)}, minutes=10),
    "StatesDiffer": Situation(n3={"raft_states_differ": during(1)}),
    "DamagedRows": Situation(n3={"storage_damage_found_total": during(1)}),
    "OpenFiles": Situation(n3={"open_files": during(90), "open_files_limit": 100}),
    "ClockJumped": Situation(n3={"clock_jumps_total": total(1)}, minutes=10),
    "LogClockAhead": Situation(n3={"clock_ahead_seconds": during(900)}),
    "FilterFails": Situation(
        counted={'group_skipped_total{group="g",reason="filter_error"}': once}, minutes=5
    ),
    "OutboxLate": Situation({'outbox_oldest_row_seconds{table="o",topic="t"}': age}),
    "RelayMissing": Situation({UNNAMED: age}),
    "RelayMissing, which the brokers have forgotten": Situation(n3={UNNAMED: during(None)}),
    "RelayMissing, beside a live relay with the same table": Situation({SHOP: age, REPORTS: 0}),
    "RelayMissing, after its upgrade": Situation({UNNAMED: lambda now: now, SHOP: age}),
    "RelayMissing, by its own metric": Situation(n3={OWN_SHOP: during(None), OWN_REPORTS: 0}),
    "RouteWaits": Situation({'route_waiting{route="r"}': during(1)}),
    "RouteErrors": Situation({'route_errors_total{route="r"}': total(1)}, minutes=11),
    "RouteMissed": Situation({'route_missed_total{route="r"}': total(1)}, minutes=11),
    "ReplayWaits": Situation({'named_replay_waiting{replay="r",group="g"}': during(1)}),
    "ReplayMissed": Situation({'named_replay_missed{replay="r",group="g"}': during(1)}),
}
HEALTHY = {
    "a paused named replay of old records": Situation(
        {'group_overdue_seconds{group="_replay/g/fix/7",topic="t",partition="0"}': during(86_400)}
    ),
    "a group with a parked record and a named replay is paused for 23 hours": Situation(
        {PAUSED: 23 * 3600, STUCK: 1, MEMBERS: 0, 'named_replay_waiting{replay="r",group="g"}': 1}
    ),
    "an election": Situation(),
    "a new leader is behind for three minutes": Situation({LOOP_LAG: lambda now: 0 <= now - ELECTION < 240}),
    "a saturated follower": Situation(n3={LOOP_LAG: 0.04}),
    "a polled group works off a backlog": Situation({OVERDUE: 200, MEMBERS: 0}, WORKS),
    "half of the delayed records": Situation({'timers_waiting{topic="t"}': 500_000}),
    "a broker keeps an old report of an outbox": Situation(
        {'outbox_oldest_row_seconds{table="o",topic="t"}': 0},
        n3={'outbox_oldest_row_seconds{table="o",topic="t"}': lambda now: 900 * (now < ELECTION - 60)},
    ),
    "a relay is upgraded, and rolled back": Situation(
        {UNNAMED: age, SHOP: lambda now: None if now < BEGIN else max(0, now - CURE)}
    ),
    "a relay with its own metric is upgraded, and rolled back": Situation(
        n3={OWN_UNNAMED: during(None), OWN_SHOP: during(0, None)}
    ),
    "one scrape finds trouble just before the election": Situation(
        {'route_waiting{route="r"}': lambda now: now == ELECTION - 60}
    ),
}


def labelled(name, namespace, node):
    metric, _, labels = name.removesuffix("}").partition("{")
    target = f'job="holdfast",namespace="{namespace}",instance="{node}",pod="{node}",container="broker"'
    return f"{'' if metric == 'up' else 'holdfast_'}{metric}{{{target},{labels}}}"


def scrape(situation, now, is_killed):
    """Yield the broker, name and value of each series. A leader that is not killed overlaps with the next."""

    def read(value, at=now):
        return value(at) if callable(value) else value

    elected = ELECTION + GAP * is_killed
    leads = {"n1": now < (ELECTION if is_killed else ELECTION + 120), "n2": now >= elected, "n3": False}
    for node, is_leader in leads.items():
        page = {"up": 1, "leader": is_leader, "has_leader": any(leads.values()), "cluster_voters": 3}
        page["raft_term"] = 1 + (now >= elected and not (node == "n1" and is_leader))
        page |= situation.leader if is_leader else situation.n3 if node == "n3" else {}
        for name, value in situation.counted.items():
            if node == "n1":
                page[name] = read(value, min(now, ELECTION))
            elif is_leader and value is not once:
                page[name] = read(value) - read(value, elected)
        if is_killed and node == "n1" and not is_leader:
            page = {"up": 0}
        yield from ((node, name, read(value)) for name, value in page.items() if read(value) is not None)


@pytest.fixture(scope="module")
def rules(tmp_path_factory):
    """Return the rules, in which no alert waits for longer than the situations last."""
    content = yaml.safe_load(RULES.read_text())
    for rule in content["groups"][0]["rules"]:
        if rule.get("for", "").endswith(("h", "d")):
            rule["for"] = "15m"
    path = tmp_path_factory.mktemp("rules") / "rules.yml"
    path.write_text(json.dumps(content))
    return path


def test_every_alert_has_an_incident():
    alerts = {rule["alert"].removeprefix("Holdfast") for rule in alert_rules()}
    assert {name.partition(",")[0] for name in INCIDENTS} | {"NoLeader"} == alerts


def test_every_rate_spans_three_scrapes():
    """With a scrape every minute, a shorter range can hold one sample, which gives no rate."""
    assert re.findall(r"\b(?:rate|increase|deriv|delta)\([^()]*\[(?:\d+s|[12]m)\]", RULES.read_text()) == []


def test_no_summary_prints_the_zero_of_a_held_alert():
    held = [rule for rule in alert_rules() if "holdfast:held_alerts" in rule["expr"]]
    assert [rule["alert"] for rule in held if "{{ $value" in str(rule["annotations"])] == []


@pytest.mark.release
@needs_promtool
@pytest.mark.parametrize(("scrape_s", "is_killed"), [(60, True), (60, False), (15, True)])
def test_an_alert_reaches_its_namespace_and_lasts_until_its_cure(scrape_s, is_killed, rules, tmp_path):
    situations = INCIDENTS | HEALTHY
    scrapes = [
        {
            labelled(name, namespace, node): value
            for namespace, situation in situations.items()
            for node, name, value in scrape(situation, now, is_killed)
        }
        for now in range(0, END, scrape_s)
    ]
    step = min(scrape_s, 30)
    found = defaultdict(lambda: defaultdict(list))
    for now, alerts in firing_labels(
        scrapes, tmp_path, [rules], scrape_s=scrape_s, evaluation_s=step
    ).items():
        for labels in alerts:
            if (labels["alertname"], labels.get("instance")) != ("HoldfastBrokerDown", "n1"):
                found[labels.get("namespace")][labels["alertname"], str(labels)].append(now)

    assert found.keys() == INCIDENTS.keys()
    for name, incident in INCIDENTS.items():
        assert [alert for alert, _ in found[name]] == ["Holdfast" + name.partition(",")[0]], name
        (times,) = found[name].values()
        assert times == list(range(times[0], times[-1] + 1, step)), f"{name} was resolved in between"
        assert times[0] < ELECTION, name
        assert incident.until <= times[-1] <= CURE + 60 * incident.minutes, name


@needs_promtool
@pytest.mark.parametrize("left", [{"up": 1, "has_leader": 0}, {"up": 0}, {}], ids=str)
def test_an_outage_reaches_its_namespace_and_holds_open_alerts(left, tmp_path):
    well = {"up": 1, "has_leader": 1, "leader": 1, "raft_term": 1, "storage_writable": 0}
    pages = [well] * 5 + [left] * 15
    scrapes = [{labelled(name, "bus", "n1"): value for name, value in page.items()} for page in pages]
    alerts = firing_labels(scrapes, tmp_path, [RULES], scrape_s=60, evaluation_s=60)[19 * 60]
    critical = [(it["alertname"], it.get("namespace")) for it in alerts if it["severity"] == "critical"]
    assert sorted(critical) == [("HoldfastNoLeader", "bus"), ("HoldfastStorageFull", "bus")]


@needs_promtool
def test_brokers_that_were_never_scraped_raise_an_alert(tmp_path):
    found = firing_labels([{'up{job="other"}': 1}] * 3, tmp_path, [RULES], scrape_s=60, evaluation_s=60)
    assert [labels["alertname"] for labels in found[120]] == ["HoldfastNoLeader"]
