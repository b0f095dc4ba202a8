"""The parts of the pages that need no bus: findings, plots, values and commands."""

from __future__ import annotations

import json
import shlex
from datetime import UTC, datetime, timedelta
from types import SimpleNamespace

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from holdfast import Activity, ActivitySample, GroupSummary, Summary, TokenInfo, TopicSummary
from holdfast.client.model.changes import from_change
from holdfast.operations import disks, findings
from holdfast.operations.refused_publishes import of_refused_publishes
from holdfast.text.shell import command
from holdfast.v1 import changes_pb2
from holdfast.web.pages import flow_map, values
from holdfast.web.pages.forms import Fields
from holdfast.web.pages.plots import plots_of

NOW = datetime(2030, 1, 1, tzinfo=UTC)
INFO = SimpleNamespace(
    data_bytes=1_000,
    quota_bytes=10_000,
    accepting_writes=True,
    needs_vacuum=False,
    node_id="a",
    role="leader",
)
HEALTH = SimpleNamespace(problem="", leader=INFO, brokers=[SimpleNamespace(node_id="a", info=INFO)])

TEXT = st.sampled_from(["", "a", "\\", '":', "{[,]}", "\u00e4\n"])
JSON = st.recursive(
    st.none() | st.integers() | TEXT,
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(TEXT, inner, max_size=3),
    max_leaves=8,
)


def sample(seconds, data_bytes=0, latency=0.01):
    return ActivitySample(NOW + timedelta(seconds=seconds), 5, 5, latency, latency, 0, data_bytes)


def test_the_time_until_full_follows_from_the_growth_and_needs_some_history():
    assert disks.space_of(HEALTH, Activity((sample(0), sample(10, 1_000)))).seconds_left is None
    space = disks.space_of(HEALTH, Activity((sample(0), sample(1_000, 1_000))))
    [finding] = disks.of_space(HEALTH, Activity(), space)
    assert (space.seconds_left, finding.title) == (9_000, "A broker will be full in about 2 h")


def test_a_broker_that_needs_a_vacuum_needs_a_person(monkeypatch):
    monkeypatch.setattr(INFO, "needs_vacuum", True)
    [finding] = findings.of_vacuum(HEALTH)
    assert finding.title == "The files of a may still hold erased records"


def test_the_next_expiry_is_the_first_certificate_or_valid_token():
    tokens = [TokenInfo("1", "ada", NOW, NOW + timedelta(days=days), "") for days in (-1, 3)]
    activity = Activity(certificates=(("a", NOW + timedelta(days=90)),))
    assert findings.next_expiry(activity, tokens[:1], NOW).what == "certificate of a"
    expiry = findings.next_expiry(activity, tokens, NOW)
    [finding] = findings.of_cluster(HEALTH, activity, expiry, NOW)
    assert finding.title == "The token of ada expires in 3 days"
    assert finding.advice.startswith("An administrator must create")


def test_the_first_expiry_does_not_hide_the_last_token_of_another_identity():
    lives = [("rotated", 1), ("rotated", None), ("shop", 3), ("shop", 2), ("lasting", 15), ("gone", -1)]
    tokens = [
        TokenInfo(str(n), identity, NOW, days and NOW + timedelta(days=days), "")
        for n, (identity, days) in enumerate(lives)
    ]
    [finding] = findings.of_last_tokens(tokens, findings.next_expiry(Activity(), tokens, NOW), NOW)
    assert finding.title == "The token of shop expires in 3 days"
    alone = tokens[2:3]
    assert not list(findings.of_last_tokens(alone, findings.next_expiry(Activity(), alone, NOW), NOW))


def test_refusals_of_invalid_records_point_to_the_schema():
    activity = Activity(
        readings=(("a", "refused_publishes", "INVALID_ARGUMENT", 31),),
        refused_publishes=(("INVALID_ARGUMENT", "orders", "shop", 31),),
    )
    [finding] = of_refused_publishes(activity)
    assert "`holdfast schema show orders`" in finding.advice


def test_a_plot_leaves_a_gap_where_nothing_was_measured():
    samples = [sample(10 * n, latency=None if 100 < n < 200 else 0.01) for n in range(360)]
    throughput, latency, *_ = plots_of(samples)
    assert (throughput.minutes, throughput.lines[0].path.count("M"), latency.lines[0].path.count("M")) == (
        60,
        1,
        2,
    )


def test_the_latest_latency_is_shown_before_the_leader_has_taken_the_newest_sample():
    assert plots_of([sample(0), sample(10, latency=None)])[1].lines[0].latest == "10 ms"


@settings(max_examples=40, deadline=None)
@given(JSON)
def test_indented_json_means_the_same(document):
    shown = values.show(json.dumps(document).encode(), "")
    assert shown.format == "json"
    assert json.loads("".join(text for _, text in shown.pieces)) == document


@pytest.mark.parametrize(
    ("value", "chosen"),
    [(b"[" * 500_000, "text"), (b"\xff", "bytes"), (b'{"a": 1e999}', "json"), (b"", "text")],
    ids=lambda each: each[:8],
)
def test_the_format_fits_the_value(value, chosen):
    assert values.show(value, "json").format == chosen


def test_a_command_survives_the_shell():
    text = command("publish", "orders", "-1; rm 'x'", key="-k", header=["a=$b", "c=d"], force=False)
    assert shlex.split(text)[1:] == [
        "publish",
        "--key=-k",
        "--header",
        "a=$b",
        "--header",
        "c=d",
        "--",
        "orders",
        "-1; rm 'x'",
    ]


@pytest.mark.parametrize(("text", "seconds"), [("15m", -900), ("-15m", -900), ("+1h", 3600), ("Now", 0)])
def test_a_form_takes_the_relative_times_of_the_command_line(text, seconds):
    before = datetime.now(UTC).replace(microsecond=0)
    assert before <= Fields(to=text).position("to") - timedelta(seconds=seconds) <= datetime.now(UTC)


def test_the_disk_plot_is_as_full_as_the_quota():
    for used, height in ((20 << 10, "100.0"), (48 << 30, "25.0"), (65 << 30, "0.0")):
        disk = plots_of([sample(0, used), sample(10, used)], 64 << 30)[-1]
        assert disk.lines[0].path.endswith(f",{height}h0")


def test_audit_details_are_words():
    entry = {"details": {"topics": ["a", "b"], "retry": {"attempts": 3}, "force": True}}
    shown = from_change(changes_pb2.Change(record=json.dumps(entry).encode())).in_words()
    assert shown == ["topics: a, b", "retry: (attempts: 3)", "force: true"]


def test_dead_letters_that_flow_back_leave_the_picture_in_order():
    topics = [TopicSummary(name, 1, 0, 0, 0, None) for name in "ab"]
    groups = [GroupSummary(name, (source,), 0, 0, 0, 0, 0, 0, dead) for name, source, dead in ("gab", "hba")]
    boxes = flow_map.draw(Summary(NOW, topics, groups, 2, 2, {}), []).boxes
    assert [box.name for box in sorted(boxes, key=lambda box: box.x)] == ["a", "g", "b", "h"]
