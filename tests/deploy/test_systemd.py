"""Checks the systemd unit, and runs its command. No test has systemd itself start the unit."""

from __future__ import annotations

import configparser
import errno
import logging
import os
import re
import shutil
import socket
import subprocess
import sys
import tempfile
from unittest.mock import Mock

import pytest

from holdfast.certificates import Authority
from holdfast.chaos.ports import free_ports
from holdfast.cli.run import run
from holdfast.common.members import Address
from holdfast.errors import ConfigurationError, DataDirectoryError, PortInUseError
from holdfast.rpc import settings
from holdfast.rpc.process import logs, server
from holdfast.storage.data_directory import DataDirectory
from holdfast.storage.directory_lock import DirectoryLock

from .kit import ROOT, SETTINGS, Process

UNIT = (ROOT / "deploy/systemd/holdfast.service").read_text()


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
        settings.check_listening(loaded)
        assert not loaded.insecure
        assert loaded.watchdog.exit_ms > loaded.watchdog.stuck_ms > 0
        assert loaded.members[node_id].client.endswith(f":{loaded.client_listen_address.port}")
        assert loaded.members[node_id].peer.endswith(f":{loaded.peer_listen_address.port}")


def test_the_units_command_starts_a_broker_that_a_script_can_wait_for(tmp_path, monkeypatch):
    unit = configparser.ConfigParser()
    unit.read_string(UNIT)
    service = unit["Service"]
    assert f"--data-dir /var/lib/{service['StateDirectory']}" in service["ExecStart"]
    command = service["ExecStart"].replace("/var/lib", str(tmp_path))
    command = command.replace("/etc/holdfast", str(tmp_path))
    assert run(["security", "init", str(tmp_path / "security"), "--node", "n1=127.0.0.1"]) == 0
    certificate = str(tmp_path / "security/brokers/n1")
    (tmp_path / SETTINGS.name).write_text(SETTINGS.read_text().replace("/etc/holdfast", certificate))
    (port,) = free_ports(1, run=4)
    loopback = {
        "HOLDFAST_LISTEN": f"127.0.0.1:{port}",
        "HOLDFAST_PEER_LISTEN": f"127.0.0.1:{port + 1}",
        "HOLDFAST_MEMBERS": f"n1=127.0.0.1:{port}/{port + 1}",
    }
    broker = Process(command.split()[1:], loopback, port, tmp_path / "log")
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    admin = ["--endpoint", f"127.0.0.1:{port + 3}", "--certificate", str(tmp_path / "security/clients/admin")]
    assert run(["context", "add", "prod", *admin]) == 0

    def passes(check):
        probe = [sys.executable, "-m", "holdfast.cli.probe", broker.address, check]
        env = broker.env | {"HOLDFAST_CONFIG": str(tmp_path / SETTINGS.name)}
        return subprocess.run(probe, env=env, check=False).returncode == 0

    try:
        broker.start()
        broker.wait_for_log("is serving")
        assert passes("liveness")
        assert run(["cluster", "found", "--context", "prod"]) == 0
        assert broker.terminate(int(service["TimeoutStopSec"])) == 0
        broker.start()
        assert run(["cluster", "status", "--wait", "--context", "prod"]) == 0
        assert passes("readiness")
    finally:
        broker.kill()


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


@pytest.fixture
def notifications():
    # The path of a socket must be short.
    with tempfile.TemporaryDirectory() as folder, socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as systemd:
        systemd.bind(f"{folder}/notify")
        systemd.settimeout(60)
        yield systemd


def test_a_broker_without_a_leader_reports_that_it_serves_and_that_it_stops(tmp_path, notifications):
    assert "\nType=notify\n" in UNIT
    (port,) = free_ports(1, run=2)
    env = {"NOTIFY_SOCKET": notifications.getsockname(), "HOLDFAST_AUTO_FOUND": "false"}
    arguments = ["serve", "--data-dir", tmp_path / "data", "--listen", f"127.0.0.1:{port}"]
    broker = Process(arguments, env, port, tmp_path / "log")
    try:
        broker.start()
        assert notifications.recv(64) == b"READY=1"
        assert broker.passes("liveness")
        assert not broker.passes("")
        broker.hang_up()
        broker.wait_for_log("no certificate to reload")
        assert broker.terminate(30) == 0
        assert notifications.recv(64) == b"STOPPING=1"
    finally:
        broker.kill()


@pytest.mark.parametrize(
    ("error", "final"), [(ConfigurationError, True), (DataDirectoryError, True), (PortInUseError, False)]
)
def test_only_systemd_gets_another_status_for_a_lasting_mistake(error, final, monkeypatch, capsys):
    monkeypatch.setattr(settings, "load", Mock(side_effect=error("the cause")))
    unit = configparser.ConfigParser()
    unit.read_string(UNIT)
    monkeypatch.delenv("NOTIFY_SOCKET", raising=False)
    assert run(["serve"]) == 1
    # A script has inherited the variables of its own unit.
    monkeypatch.setenv("NOTIFY_SOCKET", "unused")
    monkeypatch.setenv("SYSTEMD_EXEC_PID", str(os.getppid()))
    assert run(["serve"]) == 1
    monkeypatch.setenv("SYSTEMD_EXEC_PID", str(os.getpid()))
    assert (str(run(["serve"])) in unit["Service"]["RestartPreventExitStatus"].split()) == final
    assert capsys.readouterr().err.count("the cause") == 3


@pytest.mark.parametrize(
    ("cause", "status"),
    [
        (OSError(errno.EADDRNOTAVAIL, "the network is not up yet"), 1),
        (socket.gaierror(socket.EAI_AGAIN, "DNS does not answer yet"), 1),
        (socket.gaierror(socket.EAI_NONAME, "the name is misspelt"), 78),
        (OSError(errno.EACCES, "the port is privileged"), 78),
    ],
)
def test_systemd_retries_an_address_that_may_come_later(cause, status, monkeypatch):
    monkeypatch.setenv("NOTIFY_SOCKET", "unused")
    monkeypatch.setenv("SYSTEMD_EXEC_PID", str(os.getpid()))
    monkeypatch.setattr(server, "_listening", Mock(side_effect=cause))
    refusing = Mock(add_insecure_port=Mock(side_effect=RuntimeError))
    monkeypatch.setattr(settings, "load", lambda *_, **__: server.bind(refusing, Address("host1", 7450)))
    assert run(["serve"]) == status


def test_systemd_retries_a_data_directory_that_is_in_use(tmp_path, monkeypatch, capsys):
    monkeypatch.setenv("NOTIFY_SOCKET", "unused")
    monkeypatch.setenv("SYSTEMD_EXEC_PID", str(os.getpid()))
    monkeypatch.setattr(settings, "load", lambda *_, **__: DataDirectory(tmp_path))
    lock = DirectoryLock(tmp_path)
    status = run(["serve"])
    lock.release()
    assert status == 1
    assert "in use" in " ".join(capsys.readouterr().err.split())


def test_a_closed_standard_error_is_not_the_journal(monkeypatch):
    monkeypatch.setattr(sys, "stderr", None)
    monkeypatch.setattr(logs, "os", Mock(fstat=Mock(side_effect=OSError(errno.EBADF, "closed"))))
    assert not logs._goes_to_journal()


@pytest.mark.parametrize("to_journal", [True, False])
def test_each_line_in_the_journal_has_its_priority(to_journal, monkeypatch, capfd):
    stream = os.fstat(2)
    monkeypatch.setenv("JOURNAL_STREAM", f"{stream.st_dev}:{stream.st_ino if to_journal else 0}")
    logger = logging.getLogger("holdfast")
    for each in logger, logging.root:
        monkeypatch.setattr(each, "level", each.level)
    monkeypatch.setattr(logging.root, "handlers", [])
    logs.configure(settings.Log(), "n1")
    logger.info("serving")
    logger.warning("slow")
    logger.error("failed", exc_info=ValueError("the cause"))
    prefixes = [re.match(r"(<\d>)?", line)[0] for line in capfd.readouterr().err.splitlines()]
    assert prefixes == (["<6>", "<4>", "<3>", "<3>"] if to_journal else [""] * 4)


SIGNAL_AT_IMPORT = """
sys.addaudithook(lambda event, args: event == "import" and args[0] == "typer" and os.kill(os.getpid(), 15))
"""
SIGNAL_AT_OPENING = """
from holdfast.rpc.process import broker
open_store = broker.open_store
broker.open_store = lambda *args, **options: os.kill(os.getpid(), 15) or open_store(*args, **options)
"""


@pytest.mark.parametrize("plant", [SIGNAL_AT_IMPORT, SIGNAL_AT_OPENING], ids=["import", "opening"])
def test_sigterm_during_the_start_is_a_clean_stop(tmp_path, plant):
    program = f"import os, sys\n{plant}\nfrom holdfast.cli import main\nmain()"
    command = [sys.executable, "-c", program, "serve", "--data-dir", tmp_path, "--listen", "127.0.0.1:0"]
    done = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)
    assert done.returncode == 0, done.stderr
    assert "Traceback" not in done.stderr
    assert ("stopped" in done.stderr) == any(tmp_path.iterdir())
