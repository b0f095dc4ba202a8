"""Evaluates the alert rules with promtool, on pages that real brokers have written."""

import json
import re
import shutil
import subprocess
from pathlib import Path

import pytest
import yaml

RULES = Path(__file__).resolve().parents[2] / "docs/telemetry/alerts.yml"
STEP_S = 15
_NAMED = frozenset(re.findall(r"\bholdfast_\w+", RULES.read_text()))

needs_promtool = pytest.mark.skipif(shutil.which("promtool") is None, reason="promtool is not installed")


def alert_rules():
    (group,) = yaml.safe_load(RULES.read_text())["groups"]
    return [rule for rule in group["rules"] if "alert" in rule]


def parse(instance, page):
    """Return the series of one target that the rules use. The page of a target that is down is None."""
    target = f'job="holdfast",instance="{instance}"'
    found = {f"up{{{target}}}": float(page is not None)}
    for line in (page or "").splitlines():
        series, _, value = line.rpartition(" ")
        name, _, labels = series.partition("{")
        if name in _NAMED:
            found[f"{name}{{{target}" + (f",{labels}" if labels else "}")] = float(value)
    return found


def firing(scrapes, folder, more_rules=()):
    """Return the times at which each alert fires, in seconds, by its name without the prefix "Holdfast".

    Args:
        scrapes: the values by series, one dictionary for every 15 seconds.
        more_rules: the files of an operator's own rules.
    """
    found = {}
    for seconds, alerts in firing_labels(scrapes, folder, [*more_rules, RULES]).items():
        for name in {labels["alertname"].removeprefix("Holdfast") for labels in alerts}:
            found.setdefault(name, []).append(seconds)
    return found


def firing_labels(scrapes, folder, files, *, scrape_s=STEP_S, evaluation_s=STEP_S):
    """Return the labels of the alerts that fire, by the time of each evaluation at which some do."""
    series = [
        {"series": name, "values": " ".join(f"{it[name]:f}" if name in it else "stale" for it in scrapes)}
        for name in sorted(set().union(*scrapes))
    ]
    # promtool only compares, so the test expects no alert, and reads the alerts from the complaints.
    times = range(0, (len(scrapes) - 1) * scrape_s + 1, evaluation_s)
    asked = [{"expr": 'ALERTS{alertstate="firing"}', "eval_time": f"{at}s"} for at in times]
    test = {"interval": f"{scrape_s}s", "input_series": series, "promql_expr_test": asked}
    content = {
        "rule_files": list(map(str, files)),
        "evaluation_interval": f"{evaluation_s}s",
        "tests": [test],
    }
    path = folder / "promtool.yml"
    path.write_text(json.dumps(content))
    done = subprocess.run(
        ["promtool", "test", "rules", path], capture_output=True, text=True, timeout=120, check=False
    )
    found = {}
    for time, got in re.findall(r", time: (\w+),\s+exp: nil\s+got: (.*)", done.stdout + done.stderr):
        seconds = sum(
            int(n) * {"h": 3600, "m": 60, "s": 1}[unit] for n, unit in re.findall(r"(\d+)(.)", time)
        )
        found[seconds] = [dict(re.findall(r'(\w+)="(.*?)"', each)) for each in re.findall(r"{.*?}", got)]
    assert found or done.returncode == 0, done.stdout + done.stderr
    return found
