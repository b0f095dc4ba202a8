"""Brokers and consoles listen beyond the loopback interface only with authentication, or if told to."""

from __future__ import annotations

import re
from pathlib import Path
from unittest.mock import MagicMock, Mock

import pytest
import yaml

from holdfast.cli.run import FAILED, run
from holdfast.errors import ConfigurationError
from holdfast.rpc.process.broker import Broker
from holdfast.rpc.settings import check_listening, load, make

ROOT = Path(__file__).parents[2]
IMAGE = dict(re.findall(r"(HOLDFAST_\w+)=(\S+)", (ROOT / "Dockerfile").read_text()))
TLS = {"cert": "a", "key": "b", "ca": "c"}
ONLY = TLS | {"only": True}
REQUIRED = {"required": True}


@pytest.fixture(autouse=True)
def opened(monkeypatch):
    """Replace what opens a port, so that a missing refusal opens none."""
    opening = Mock(side_effect=ConfigurationError("the port would open"))
    monkeypatch.setattr(Broker, "_start", opening)
    monkeypatch.setattr("holdfast.web.server.listen", opening)
    # The console's command would change these for the rest of the tests.
    monkeypatch.setattr("holdfast.cli.commands.console.signal", Mock())
    monkeypatch.setattr("holdfast.cli.commands.console.logging", Mock())
    return opening


@pytest.mark.parametrize("address", [":7450", "0.0.0.0:1", "[::]:1", "192.0.2.1:1", "host1:1"])
@pytest.mark.parametrize(
    ("port", "values"),
    [
        ("listen", {}),
        ("listen", {"tls": ONLY}),
        ("listen", {"tls": ONLY, "auth": {"trial": True}}),
        ("peer_listen", {}),
        ("peer_listen", {"tls": TLS, "auth": REQUIRED}),
    ],
)
async def test_a_broker_refuses_a_port_that_would_serve_strangers(opened, port, values, address):
    with pytest.raises(ConfigurationError, match=f"settings: {port}: .* insecure = true"):
        await Broker(make(values | {port: address})).start()
    assert not opened.called
    check_listening(make(values | {port: address, "insecure": True}))
    check_listening(make({port: address, "tls": ONLY, "auth": REQUIRED}))


@pytest.mark.parametrize("address", ["127.0.0.1:1", "127.0.0.2:1", "[::1]:1", "localhost:1"])
def test_loopback_needs_no_setting(address):
    check_listening(make(listen=address, peer_listen=address))


def test_the_image_serves_no_stranger_unless_an_overlay_says_so():
    with pytest.raises(ConfigurationError, match="HOLDFAST_INSECURE=true"):
        check_listening(load(env=IMAGE))
    secure = yaml.safe_load((ROOT / "deploy/kustomize/secure/brokers.yaml").read_text())
    [patch] = yaml.safe_load((ROOT / "deploy/kustomize/insecure/kustomization.yaml").read_text())["patches"]
    for variables in (
        secure["spec"]["template"]["spec"]["containers"][0]["env"],
        [step["value"] for step in yaml.safe_load(patch["patch"])],
    ):
        check_listening(load(env=IMAGE | {each["name"]: each["value"] for each in variables}))
    example = yaml.safe_load((ROOT / "deploy/kustomize/example/kustomization.yaml").read_text())
    assert example["resources"] == ["../secure"]


@pytest.mark.parametrize(
    ("options", "variable", "listens"),
    [
        ("--listen 0.0.0.0:7480", None, False),
        ("--listen [::]:7480", "false", False),
        ("--listen 0.0.0.0:7480 --insecure", None, True),
        ("--listen 0.0.0.0:7480", "true", True),
        ("--listen 0.0.0.0:7480 --ca ca.crt", None, True),
        ("--listen 127.0.0.2:7480", None, True),
    ],
)
def test_a_console_refuses_to_serve_strangers(
    opened, options, variable, listens, tmp_path, monkeypatch, capsys
):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "ca.crt").touch()
    if variable is not None:
        monkeypatch.setenv("HOLDFAST_INSECURE", variable)
    assert run(["console", "--endpoint", "broker.invalid:7450", *options.split()]) == FAILED
    assert opened.called == listens
    assert ("--insecure" in capsys.readouterr().err) != listens


@pytest.mark.parametrize(
    ("options", "needs_grants"),
    [("--listen 0.0.0.0:7480", True), ("--listen 0.0.0.0:7480 --insecure", False), ("", False)],
)
def test_a_public_console_does_not_take_tls_for_authentication(options, needs_grants, monkeypatch):
    create_app = Mock(side_effect=ConfigurationError("the console would serve"))
    monkeypatch.setattr("holdfast.web.app.create_app", create_app)
    monkeypatch.setattr("holdfast.web.server.listen", MagicMock())
    assert run(["console", "-e", "broker.invalid:7452", "--ca", __file__, *options.split()]) == FAILED
    assert create_app.call_args.args[0].needs_grants == needs_grants
