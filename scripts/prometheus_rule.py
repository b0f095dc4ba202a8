"""Write the alert rules as a PrometheusRule, because kustomize cannot include a file in an object."""

from __future__ import annotations

import textwrap
from pathlib import Path

ROOT = Path(__file__).resolve().parents[1]
SOURCE = ROOT / "docs/telemetry/alerts.yml"
GENERATED = ROOT / "deploy/kustomize/monitoring/rules.yaml"
HEADER = """\
# `make generate` writes this file from docs/telemetry/alerts.yml. Do not edit it.
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: holdfast
spec:
"""

if __name__ == "__main__":
    rules = SOURCE.read_text(encoding="utf-8")
    GENERATED.write_text(HEADER + textwrap.indent(rules, "  "), encoding="utf-8")
