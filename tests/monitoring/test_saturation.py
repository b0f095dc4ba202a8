"""A leader counts as saturated only if its event loop stays behind, and it then ranks its groups."""

import json
import subprocess

import pytest

from holdfast.rpc.node import loop_lag
from holdfast.rpc.node.loop_lag import SATURATED_SECONDS, LoopLag
from holdfast.rpc.services.monitoring.busy_groups import BusyGroups
from tests.support.prometheus import RULES, alert_rules, needs_promtool

(RULE,) = (it for it in alert_rules() if it["alert"] == "HoldfastLeaderSaturated")


def verdicts(*periods):
    """Yield whether a loop is saturated after each period, which is a pair of its seconds and its lag."""
    measured = LoopLag()
    for seconds, lag in periods:
        for _ in range(round(seconds / (0.25 + lag))):
            measured.add(lag)
        yield measured.is_saturated


@pytest.mark.parametrize(
    ("periods", "expected"),
    [
        pytest.param([(600, 0.008)], [False], id="a busy loop"),
        pytest.param(
            [(25, 0.04), (15, 0.04), (20, 0.001), (15, 0.001)], [False, True, True, False], id="full"
        ),
        pytest.param([(60, 0.001), (25, 0.4)], [False, False], id="members return"),
        pytest.param([(20, 0.4)], [False], id="members come at the start"),
        pytest.param([(60, 3.0)], [True], id="turns of three seconds"),
        pytest.param([(600, 600.0)], [False], id="a frozen process"),
    ],
)
def test_only_a_lasting_lag_is_saturation(periods, expected):
    assert list(verdicts(*periods)) == expected


@pytest.mark.parametrize(("step", "is_late"), [(0.05, True), (0.0, False)])
async def test_the_watch_measures_how_late_its_timer_runs(monkeypatch, step, is_late):
    measured, times = LoopLag(), [step * at for at in reversed(range(600))]
    monkeypatch.setattr(loop_lag, "_INTERVAL_SECONDS", 1e-6)
    with pytest.raises(IndexError):  # The watch ends when its clock has no more times.
        await measured.watch(times.pop)
    assert (measured.seconds, measured.is_saturated) == (pytest.approx(step, abs=1e-3), is_late)


def test_groups_are_ranked_by_the_deliveries_of_the_last_minute():
    groups = BusyGroups(0)
    groups.deliveries["former"] += 9_000
    for now in range(10, 80, 10):
        groups.deliveries["mail"] += 20
        groups.deliveries["billing"] += 10
        groups.deliveries["_replay/billing/fix/7"] += 40
        groups.sample(now, ranks=True)
    assert groups.ranking == (("billing", 5.0), ("mail", 2.0))
    groups.sample(80, ranks=False)
    assert groups.ranking == ()


def test_the_alert_has_the_limit_of_the_brokers():
    assert f">= {SATURATED_SECONDS} " in RULE["expr"]


@needs_promtool
@pytest.mark.parametrize("namespace", ["", "shop"])
def test_the_alert_names_the_busiest_groups_of_its_cluster(tmp_path, namespace):
    own, rate = (
        f'namespace="{namespace}"' if namespace else 'job="holdfast"',
        "holdfast_busy_group_delivery_rate",
    )
    values = {
        f"holdfast_leader{{{own}}}": 1,
        f"holdfast_process_loop_lag_seconds{{{own}}}": 0.04,
        f'{rate}{{{own},group="mail"}}': 20,
        f'{rate}{{{own},group="billing"}}': 150,
        f'{rate}{{namespace="other",group="theirs"}}': 900,
    }
    advice = RULE["annotations"]["description"].rpartition("}} ")[2]
    description = f"The busiest groups, in deliveries a second: billing (150.0), mail (20.0). {advice}"
    alert = {
        "exp_labels": RULE["labels"] | ({"namespace": namespace} if namespace else {}),
        "exp_annotations": RULE["annotations"] | {"description": description},
    }
    test = {
        "interval": "1m",
        "input_series": [{"series": name, "values": f"{it}+0x9"} for name, it in values.items()],
        "alert_rule_test": [{"alertname": RULE["alert"], "eval_time": "6m", "exp_alerts": [alert]}],
    }
    file = tmp_path / "test.yml"
    file.write_text(json.dumps({"rule_files": [str(RULES)], "tests": [test]}))
    done = subprocess.run(["promtool", "test", "rules", file], capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
