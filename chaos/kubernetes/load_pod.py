"""Starts the clients of ``clients.py`` in a pod, and asks them what they have seen."""

from __future__ import annotations

import itertools
import json
import time

import msgspec

from holdfast.chaos.kubernetes import clients, questions
from holdfast.chaos.kubernetes.clients import Pauses, Verdict
from holdfast.chaos.kubernetes.kubectl import Kubectl, StepError

#: A question is repeated for this long. It outlasts one `kubectl exec` that hangs.
_ASK_SECONDS = 900.0
_RETRY_SECONDS = 2.0


class LoadPod:
    """Asks the clients through ``kubectl exec``, and asks again if the connection breaks."""

    def __init__(self, kubectl: Kubectl) -> None:
        self._kubectl = kubectl
        self._numbers = itertools.count()

    def pauses(self) -> Pauses:
        """Return the pauses since the last call."""
        return self._ask(f"pauses-{next(self._numbers)}", Pauses)

    def verdict(self) -> Verdict:
        """End the load, and check every record."""
        return self._ask(questions.VERDICT, Verdict)

    def _ask[Answer: (Pauses, Verdict)](self, name: str, kind: type[Answer]) -> Answer:
        deadline = time.monotonic() + _ASK_SECONDS
        while True:
            try:
                printed = self._kubectl.run("exec", "load", "--", *questions.ask_command(name))
                return msgspec.json.decode(printed, type=kind)
            except (StepError, msgspec.DecodeError) as error:
                if self._has_ended():
                    log = self._kubectl.run("logs", "load", "--tail=50")
                    raise StepError(f"the clients have ended early:\n{log}".rstrip()) from error
                if time.monotonic() >= deadline:
                    raise StepError(f"the clients do not answer: {error}") from error
                print(f"kubernetes-test: asking the clients again, because {error}", flush=True)
            time.sleep(_RETRY_SECONDS)

    def _has_ended(self) -> bool:
        try:
            phase = self._kubectl.run("get", "pod", "load", "--output=jsonpath={.status.phase}")
        except StepError:
            # The clients keep running while the API server cannot be reached.
            return False
        return phase in ("Failed", "Succeeded")


def start_load(kubectl: Kubectl, image: str, rate: float) -> LoadPod:
    """Start a pod that publishes ``rate`` records a second."""
    container = {
        "name": "load",
        "image": image,
        "command": ["python", "-m", clients.__name__, str(rate)],
        "resources": {"requests": {"cpu": "500m", "memory": "256Mi"}},
        "securityContext": {
            "runAsNonRoot": True,
            "runAsUser": 7450,
            "allowPrivilegeEscalation": False,
            "capabilities": {"drop": ["ALL"]},
            "seccompProfile": {"type": "RuntimeDefault"},
        },
    }
    # Restarted clients would have forgotten which records were acknowledged.
    spec = {"containers": [container], "restartPolicy": "Never", "terminationGracePeriodSeconds": 1}
    pod = {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "load"}, "spec": spec}
    kubectl.run("create", "--filename=-", stdin=json.dumps(pod))
    kubectl.run("wait", "pod/load", "--for=condition=Ready", "--timeout=5m")
    load = LoadPod(kubectl)
    load.pauses()  # The clients' own start belongs to no step.
    return load
