"""Starts the clients of ``clients.py`` in a pod, and asks them what they have seen."""

from __future__ import annotations

import json
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import TypeVar

import msgspec

from holdfast.chaos.kubernetes import clients
from holdfast.chaos.kubernetes.clients import Pauses, Verdict
from holdfast.chaos.kubernetes.kubectl import Kubectl, StepError

_Answer = TypeVar("_Answer", Pauses, Verdict)


class LoadPod:
    """Talks to the clients through the streams of ``kubectl exec``."""

    def __init__(self, process: subprocess.Popen[bytes]) -> None:
        assert process.stdin is not None
        assert process.stdout is not None
        self._questions, self._answers = process.stdin, process.stdout

    def pauses(self) -> Pauses:
        """Return the pauses since the last call."""
        with suppress(BrokenPipeError):  # The missing answer is reported.
            self._questions.write(b"\n")
        return self._read(Pauses)

    def verdict(self) -> Verdict:
        """End the load, and check every record."""
        self._questions.close()
        return self._read(Verdict)

    def _read(self, kind: type[_Answer]) -> _Answer:
        if not (line := self._answers.readline()):
            raise StepError("the clients have ended early; their error is above")
        return msgspec.json.decode(line, type=kind)


@contextmanager
def load_pod(kubectl: Kubectl, image: str, rate: float) -> Iterator[LoadPod]:
    """Publish ``rate`` records a second while the block runs."""
    container = {
        "name": "load",
        "image": image,
        "command": ["sleep", "infinity"],
        "resources": {"requests": {"cpu": "500m", "memory": "256Mi"}},
        "securityContext": {
            "runAsNonRoot": True,
            "runAsUser": 7450,
            "allowPrivilegeEscalation": False,
            "capabilities": {"drop": ["ALL"]},
            "seccompProfile": {"type": "RuntimeDefault"},
        },
    }
    spec = {"containers": [container], "terminationGracePeriodSeconds": 1}
    pod = {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "load"}, "spec": spec}
    kubectl.run("create", "--filename=-", stdin=json.dumps(pod))
    kubectl.run("wait", "pod/load", "--for=condition=Ready", "--timeout=5m")
    command = [*kubectl.command, "exec", "--stdin", "load", "--", "python", "-m", clients.__name__, str(rate)]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0) as process:
        try:
            load = LoadPod(process)
            load.pauses()  # The clients' own start belongs to no step.
            yield load
        finally:
            process.kill()
