"""Provides the pods of the StatefulSet as fixtures."""

from __future__ import annotations

import re

import pytest

from holdfast.chaos.ports import free_ports

from .kit import Process
from .pods import CONTAINER, NAMES, environment


@pytest.fixture
def five_pods(tmp_path):
    ports = {f"holdfast-{number}": port for number, port in enumerate(free_ports(5, run=3))}

    def on_loopback(found):
        numbers = (str(ports[found[1]] + int(port) - 7450) for port in found[2].split("/"))
        return f"127.0.0.1:{'/'.join(numbers)}"

    made = []
    for name, port in ports.items():
        env = {
            variable: re.sub(r"(holdfast-\d)\.holdfast-brokers\.shop\.svc:([\d/]+)", on_loopback, text)
            for variable, text in environment(name, tmp_path / name).items()
        }
        for offset, setting in enumerate(("LISTEN", "PEER_LISTEN", "TELEMETRY_PROMETHEUS")):
            env[f"HOLDFAST_{setting}"] = f"127.0.0.1:{port + offset}"
        made.append(Process(CONTAINER["args"], env, port, tmp_path / name / "log"))
    yield made
    for pod in made:
        pod.kill()


@pytest.fixture
def pods(five_pods):
    return five_pods[: len(NAMES)]
