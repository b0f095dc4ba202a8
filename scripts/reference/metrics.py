"""Describes every metric of a broker and of the Python client."""

from __future__ import annotations

from collections.abc import Iterator
from unittest.mock import Mock

from holdfast.client.telemetry.metrics import ClientMetrics
from holdfast.rpc.telemetry import gauges, metrics, prometheus
from holdfast.web import metrics as console
from scripts.reference import markdown

_BROKERS = """# Metrics

## Brokers

The table has the names that Prometheus scrapes. A gauge's labels follow its name in braces. For counters and
histograms, the labels follow the word "by". Only the leader reports the gauges of groups, topics, routes,
named replays and timers. [Monitoring](../operate/monitoring.md) says how to turn metrics on.

"""
_SERIES = """
### Time series

Most counters appear only after their first increment. However, the counters of settled records, dead
letters and published records appear at once, with the value 0. When you delete a group or topic, its time
series disappear within about two minutes.

To keep scrapes cheap, a broker limits the number of its time series:

* At most 1,000 groups and 1,000 topics have their own series. `holdfast_metrics_left_out` counts the
  others. Groups with a lag come first, followed by groups with members.
* At most 200 dead-letter topics have their own series. Those that hold dead letters come first.
* `holdfast_group_lag` and the other gauges of a group's partitions cover at most 1,000 partitions.
  `holdfast_group_lag_truncated` counts the rest.
* With more than 1,000 partitions, the reported sizes of topics and uses of backlog limits can be a minute
  out of date.

If not all partitions fit, the leader chooses them in this order:

1. Each group with a lag gets one partition: a stuck one if it has any, and otherwise its most overdue one.
2. The groups with a lag take turns with their other lagging partitions.
3. Partitions without a lag follow. Those of groups with neither a lag nor members come last.

If a partition with a lag is left out, `holdfast_metrics_left_out{kind="lagging_partitions"}` counts it, the
alert `HoldfastLagLeftOut` fires, and `holdfast doctor` warns. A sum over a group's partitions is then only a
lower bound.

Each figure of a partition is exact at the time of its scrape, however many records have failed. In a large
cluster, [several scrapes may pass](../operate/monitoring.md#how-soon-a-new-lag-shows) before a new lag gets
its series.
"""
_CONSOLE = """
## The console

The console serves these metrics at `/metrics`.

"""
_CLIENTS = """
## Python clients

A client reports these metrics to the program's OpenTelemetry meter provider.

"""


def page() -> str:
    return (
        _BROKERS
        + markdown.table(("metric", "kind", "meaning"), sorted(_of_brokers()))
        + _SERIES
        + _CONSOLE
        + markdown.table(
            ("metric", "meaning"), [(f"`{name}`", text) for name, text in console.DESCRIPTIONS.items()]
        )
        + _CLIENTS
        + markdown.table(("metric", "meaning"), sorted(_of_clients()))
    )


def _of_brokers() -> Iterator[tuple[str, str, str]]:
    instruments = prometheus.Instruments()
    metrics.handlers(instruments)
    for instrument in instruments:
        yield f"`{instrument.name}`", instrument.kind, markdown.inline(instrument.description)
    for gauge in gauges.GAUGES:
        name = prometheus.full_name(gauge.name, gauge.unit, counts=gauge.counts)
        labels = "{" + ",".join(gauge.labels) + "}" if gauge.labels else ""
        yield f"`{name}{labels}`", "counter" if gauge.counts else "gauge", markdown.inline(gauge.description)


def _of_clients() -> Iterator[tuple[str, str]]:
    meter = Mock()
    ClientMetrics(meter)
    for call in meter.method_calls:
        yield f"`{call.args[0]}`", markdown.inline(call.args[-1])
