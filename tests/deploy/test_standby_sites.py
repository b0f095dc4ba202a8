"""Follows docs/operate/standby.md with three brokers in each site, and with the settings that we ship.

Site east has the settings for Kubernetes, and site west has those for systemd. Both have `members`.
"""

from __future__ import annotations

import pytest

import holdfast
from holdfast.chaos.ports import free_ports
from holdfast.cli.run import run
from tests.support.waiting import eventually_sync

from .kit import SETTINGS, Process
from .pods import lose_volumes, start


@pytest.fixture
def east(pods):
    for pod in pods:
        pod.env["HOLDFAST_SITE"] = "east"
    return pods


@pytest.fixture
def west(tmp_path):
    ports = dict(zip(("w1", "w2", "w3"), free_ports(3, run=2), strict=True))
    members = ",".join(f"{name}=127.0.0.1:{port}/{port + 1}" for name, port in ports.items())
    # Site east has no certificates either, because its settings lack the secure overlay.
    settings = tmp_path / SETTINGS.name
    settings.write_text(SETTINGS.read_text().partition("[tls]")[0])
    made = []
    for name, port in ports.items():
        env = {
            "HOLDFAST_NODE_ID": name,
            "HOLDFAST_SITE": "west",
            "HOLDFAST_MEMBERS": members,
            "HOLDFAST_LISTEN": f"127.0.0.1:{port}",
            "HOLDFAST_PEER_LISTEN": f"127.0.0.1:{port + 1}",
            "HOLDFAST_DATA_DIR": str(tmp_path / name),
        }
        made.append(Process(["serve", "--config", settings, "--join"], env, port, tmp_path / f"{name}.log"))
    yield made
    kill(made)


def kill(site):
    for broker in site:
        broker.kill()


def at(site, line):
    return run([*line.split(), "-e", ",".join(broker.address for broker in site)])


def add(site, *, to):
    return at(to, f"cluster add {site[0].env['HOLDFAST_MEMBERS'].replace(',', ' ')}")


def wait_for(site, values, *, voters):
    """Wait until each broker of a site has these records, and knows that exactly ``voters`` vote."""
    expected = {broker.address for broker in voters}
    for broker in site:
        with holdfast.connect_sync(broker.address, discover=False, context="", connect_timeout=60) as own:
            eventually_sync(
                lambda: {m.client_address for m in own.status().members if not m.learner} == expected
            )
            eventually_sync(lambda: [record.value for record in own.replay("orders")] == values)


@pytest.mark.release
@pytest.mark.timeout(400)
def test_set_up_switch_disaster_and_the_way_back(east, west, tmp_path, capsys, monkeypatch):
    monkeypatch.setenv("HOLDFAST_CLI_WAIT", "60")
    start(east + west)
    for line in (
        "cluster found",
        "cluster status --wait",
        "topic create orders --partitions 1",
        "publish orders books",
    ):
        assert at(east, line) == 0
    assert add(west, to=east) == 0
    for name, site in (("west", west), ("east", east)):
        assert at(east + west, f"cluster switch {name}") == 0
        wait_for(east + west, [b"books"], voters=site)

    # Site east accepts a record that the standbys miss, and fails.
    for broker in reversed(west):
        assert broker.terminate(30) == 0
    assert at(east, "publish orders lamp") == 0
    wait_for(east, [b"books", b"lamp"], voters=east)
    kill(east)
    start(west[1:])
    assert run(["recover", west[0].env["HOLDFAST_DATA_DIR"], "--promote", "--yes"]) == 0
    start(west[:1])
    wait_for(west, [b"books"], voters=west)
    capsys.readouterr()
    assert at(west, "cluster remove holdfast-2") == 0
    assert "keep its data directory until `holdfast export-lost`" in capsys.readouterr().err

    # The old site returns. Even the broker that was removed learns of the promotion.
    start(east)
    for pod in east:
        pod.wait_for_log("is fenced, because")
    assert add(east, to=west) == 1
    assert "export-lost" in capsys.readouterr().err
    kill(east)
    assert run(["export-lost", east[2].env["HOLDFAST_DATA_DIR"], "--to", str(tmp_path / "lost")]) == 0
    assert at(west, f"import orders --file {tmp_path}/lost/orders.ndjson") == 0

    # On the way back, the operator first forgets the setting, and then tries to found a cluster.
    lose_volumes(east)
    start(east[:1])
    assert add(east, to=west) == 1
    assert "holdfast-0 is empty, but waits to found" in capsys.readouterr().err
    kill(east)
    for pod in east:
        pod.env["HOLDFAST_JOIN_ONLY"] = "true"
    start(east)
    assert at(east, "cluster found") == 1
    assert add(east, to=west) == 0
    assert at(west, "cluster switch east") == 0

    # The unchanged file is applied again.
    assert east[0].terminate(30) == 0
    del east[0].env["HOLDFAST_JOIN_ONLY"]
    start(east[:1])
    wait_for(east + west, [b"books", b"lamp"], voters=east)
