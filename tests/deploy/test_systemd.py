"""Checks the systemd unit, and runs its command. No test has systemd itself start the unit."""

from __future__ import annotations

import configparser
import shutil
import subprocess
import sys

import pytest

from holdfast.certificates import Authority
from holdfast.chaos.ports import free_ports
from holdfast.cli.run import run
from holdfast.rpc import settings

from .kit import ROOT, Process

UNIT = (ROOT / "deploy/systemd/holdfast.service").read_text()
SETTINGS = ROOT / "deploy/systemd/holdfast.toml"


@pytest.mark.skipif(shutil.which("systemd-analyze") is None, reason="systemd is not installed")
def test_systemd_accepts_the_unit(tmp_path):
    # systemd checks that the program exists.
    (tmp_path / "holdfast.service").write_text(UNIT.replace("/opt/holdfast/bin/holdfast", sys.executable))
    command = ["systemd-analyze", "verify", tmp_path / "holdfast.service"]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    # An unknown directive is only a warning.
    assert "holdfast.service" not in done.stderr


def test_the_unit_allows_the_archive_that_the_manual_describes():
    unit = configparser.ConfigParser()
    unit.read_string(UNIT)
    manual = (ROOT / "docs/operate/deploy.md").read_text()
    for path in unit["Service"]["EnvironmentFile"], unit["Service"]["ReadWritePaths"]:
        assert path.startswith("-"), "a broker without an archive must start too"
        assert f"`{path[1:]}`" in manual


def test_the_settings_suit_each_machine():
    for node_id in ("n1", "n2", "n3"):
        loaded = settings.load(SETTINGS, env={"HOLDFAST_NODE_ID": node_id})
        assert loaded.watchdog.exit_ms > loaded.watchdog.stuck_ms > 0
        assert loaded.members[node_id].client.endswith(f":{loaded.client_listen_address.port}")
        assert loaded.members[node_id].peer.endswith(f":{loaded.peer_listen_address.port}")


@pytest.mark.slow
def test_the_units_command_starts_a_broker_that_a_script_can_wait_for(tmp_path):
    unit = configparser.ConfigParser()
    unit.read_string(UNIT)
    service = unit["Service"]
    assert f"--data-dir /var/lib/{service['StateDirectory']}" in service["ExecStart"]
    command = service["ExecStart"].replace("/var/lib", str(tmp_path))
    command = command.replace("/etc/holdfast/holdfast.toml", str(SETTINGS))
    (port,) = free_ports(1, run=2)
    loopback = {
        "HOLDFAST_LISTEN": f"127.0.0.1:{port}",
        "HOLDFAST_PEER_LISTEN": f"127.0.0.1:{port + 1}",
        "HOLDFAST_MEMBERS": f"n1=127.0.0.1:{port}/{port + 1}",
    }
    broker = Process(command.split()[1:], loopback, port, tmp_path / "log")
    try:
        broker.start()
        broker.wait("liveness")
        probe = [sys.executable, "-m", "holdfast.cli.probe", broker.address]
        assert subprocess.run([*probe, "liveness"], check=False).returncode == 0
        assert run(["cluster", "found", "-e", broker.address]) == 0
        broker.hang_up()
        broker.wait_for_log("no certificate to reload")
        assert broker.terminate(int(service["TimeoutStopSec"])) == 0
        broker.start()
        assert run(["cluster", "status", "--wait", "-e", broker.address]) == 0
        assert broker.passes("readiness")
    finally:
        broker.kill()


@pytest.mark.slow
def test_sighup_reloads_certificates_and_reports_bad_ones(tmp_path):
    authority = Authority.create()
    folder = authority.issue_broker("n1").write(tmp_path / "tls")
    files = {"CERT": "tls.crt", "KEY": "tls.key", "CA": "ca.crt"}
    env = {f"HOLDFAST_TLS_{setting}": str(folder / name) for setting, name in files.items()}
    (port,) = free_ports(1, run=4)
    arguments = ["serve", "--data-dir", tmp_path / "data", "--listen", f"127.0.0.1:{port}"]
    broker = Process(arguments, env, port, tmp_path / "log")
    try:
        broker.start()
        broker.wait_for_log("is serving")
        (folder / "tls.crt").write_text("half a file")
        broker.hang_up()
        broker.wait_for_log("the broker keeps the certificate it has")
        renewed = authority.issue_broker("n1")
        (folder / "tls.crt").write_bytes(renewed.cert)
        (folder / "tls.key").write_bytes(renewed.key)
        broker.hang_up()
        broker.wait_for_log("the TLS files were reloaded")
        assert broker.terminate(30) == 0
    finally:
        broker.kill()
