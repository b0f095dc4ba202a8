"""The settings, names and Prometheus files on the page about monitoring are real."""

import re
import shutil
import subprocess

import pytest

from holdfast.rpc.settings import load
from tests.docs.guide import blocks
from tests.support.prometheus import RULES, alert_rules, needs_promtool

PAGE = "operate/monitoring.md"
DOCS = RULES.parents[1]


@pytest.mark.parametrize(("heading", "key"), [("Metrics", "prometheus"), ("OpenTelemetry", "otlp_endpoint")])
def test_a_broker_accepts_the_settings(tmp_path, heading, key):
    (file := tmp_path / "holdfast.toml").write_text(*blocks(PAGE, heading, "toml"))
    telemetry = load(file, env={}, overrides={}).telemetry
    assert telemetry.enabled
    assert getattr(telemetry, key)


def test_each_alert_and_metric_exists():
    text = (DOCS / PAGE).read_text()
    alerts, metrics = set(re.findall(r"`(Holdfast\w+)`", text)), set(re.findall(r"\bholdfast_\w+", text))
    known = re.findall(r"`(holdfast_\w+)", (DOCS / "reference/metrics.md").read_text())
    assert {"HoldfastGroupLate"} <= alerts <= {rule["alert"] for rule in alert_rules()}
    assert {"holdfast_group_lag"} <= metrics <= set(known)


@needs_promtool
def test_prometheus_accepts_the_configuration(tmp_path):
    shutil.copy(RULES, tmp_path)
    (file := tmp_path / "prometheus.yml").write_text(*blocks(PAGE, "Metrics", "yaml"))
    done = subprocess.run(["promtool", "check", "config", file], capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    assert "rules found" in done.stdout
