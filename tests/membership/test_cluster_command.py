"""Commands that change the cluster print their result as JSON."""

import json
from unittest.mock import MagicMock

import pytest

from holdfast.cli.commands import cluster_changes
from holdfast.cli.run import run
from holdfast.v1.cluster_pb2 import ClusterStatus


@pytest.mark.parametrize(
    ("line", "expected"),
    [
        ("add n4=127.0.0.1:1/2 --no-wait", {"added": ["n4"]}),
        ("replace n3 n4=127.0.0.1:1/2 --no-wait", {"added": ["n4"], "replaces": "n3"}),
        ("remove n3 n0", {"removed": ["n3"]}),
        ("lead", {"leader": "n2"}),
        ("upgrade", {"level": 4}),
        ("rewind-clock", {"rewound": True}),
    ],
)
def test_standard_output_is_one_object(line, expected, monkeypatch, capsys):
    members = [{"node_id": name, "connected": True} for name in ("n1", "n2", "n3")]
    status = ClusterStatus(members=members, removed=["n0"], leader_id="n2", level=4)
    bus = MagicMock()
    bus.__enter__.return_value.status.return_value = status
    bus.__enter__.return_value.transfer_leadership.return_value = "n2"
    monkeypatch.setattr(cluster_changes, "_connect", lambda *_: bus)
    monkeypatch.setattr(cluster_changes, "_status", lambda _: status)
    assert run(["cluster", *line.split(), "--json"]) == 0
    assert json.loads(capsys.readouterr().out) == expected
