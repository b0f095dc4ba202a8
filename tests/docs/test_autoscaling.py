"""The manual's query for KEDA gives one number, also while the leader changes."""

import json
import re
import subprocess
from pathlib import Path

import yaml

from tests.docs.guide import blocks
from tests.support.prometheus import needs_promtool


def busy(broker, values, group="invoices", namespace="default"):
    labels = f'instance="{broker}",group="{group}",namespace="{namespace}"'
    return {"series": f"holdfast_group_handlers_busy{{{labels}}}", "values": values}


@needs_promtool
def test_the_query_counts_the_handlers_of_one_group_once_through_changes_of_leader(tmp_path):
    scaled = yaml.safe_load(blocks("operate/kubernetes.md", "Autoscale workers with KEDA", "yaml")[0])
    query = scaled["spec"]["triggers"][0]["metadata"]["query"]
    series = [
        # The first two leaders overlap for one scrape, and the third follows after a gap.
        busy("n1", "48 48 48 stale"),
        busy("n2", "_ _ 48 48 stale"),
        busy("n3", "_ _ _ _ _ _ 48 48"),
        busy("n1", "99+0x7", group="mail"),
        busy("n1", "99+0x7", namespace="staging"),
    ]
    asked = [
        {"expr": query, "eval_time": f"{seconds}s", "exp_samples": [{"labels": "{}", "value": 48}]}
        for seconds in range(15, 120, 15)
    ]
    evaluate(tmp_path, series, asked)


@needs_promtool
def test_the_trigger_for_the_lag_asks_for_one_pod_while_any_record_waits(tmp_path):
    page = (Path(__file__).resolve().parents[2] / "docs/operate/kubernetes.md").read_text()
    query = re.search(r"`(max\(holdfast_group_lag.*?)`", page)[1]
    series = [
        {"series": f'holdfast_group_lag{{namespace="default",{labels}}}', "values": values}
        for labels, values in (
            ('group="invoices",partition="0"', "0 0 0"),
            ('group="invoices",partition="1"', "0 5000 0"),
            ('group="mail",partition="0"', "9 9 9"),
        )
    ]
    asked = [
        {"expr": query, "eval_time": f"{15 * step}s", "exp_samples": [{"labels": "{}", "value": pods}]}
        for step, pods in enumerate((0, 1, 0))
    ]
    evaluate(tmp_path, series, asked)


def evaluate(tmp_path, series, asked):
    path = tmp_path / "promtool.yml"
    test = {"interval": "15s", "input_series": series, "promql_expr_test": asked}
    path.write_text(json.dumps({"evaluation_interval": "15s", "tests": [test]}))
    subprocess.run(["promtool", "test", "rules", path], timeout=60, check=True)
