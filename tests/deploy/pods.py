"""Runs the pods of the StatefulSet as local processes."""

from __future__ import annotations

import re
import shutil

import yaml

from .kit import ROOT

OVERLAYS = ROOT / "deploy/kustomize"
FILES = [
    *(OVERLAYS / f"{name}/{name}.yaml" for name in ("worker", "backup", "network-policy")),
    *sorted((ROOT / "deploy/kubernetes").glob("*.yaml")),
]
OBJECTS = [each for file in FILES for each in yaml.safe_load_all(file.read_text())]
BY_NAME = {(each["kind"], each["metadata"]["name"]): each for each in OBJECTS}
STATEFUL_SET = BY_NAME["StatefulSet", "holdfast"]["spec"]
POD = STATEFUL_SET["template"]["spec"]
(CONTAINER,) = POD["containers"]
NAMES = [f"holdfast-{number}" for number in range(STATEFUL_SET["replicas"])]
STARTUP, LIVENESS, READINESS = (
    CONTAINER[f"{kind}Probe"]["grpc"]["service"] for kind in ("startup", "liveness", "readiness")
)


def environment(name, folder):
    """Return the variables of a pod, with those of the image, and mount its volumes below a folder."""
    env = dict(re.findall(r"(HOLDFAST_\w+)=(\S+)", (ROOT / "Dockerfile").read_text()))
    fields = {
        "metadata.name": name,
        "metadata.namespace": "shop",
        "metadata.labels['topology.kubernetes.io/zone']": "eu-1a",
    }
    for each in CONTAINER["env"]:
        text = each.get("value") or fields[each["valueFrom"]["fieldRef"]["fieldPath"]]
        env[each["name"]] = re.sub(r"\$\((\w+)\)", lambda found: env[found[1]], text)
    mounts = {each["name"]: each["mountPath"] for each in CONTAINER["volumeMounts"]}
    for path in mounts.values():
        env = {key: f"{folder}{text}" if text.startswith(path) else text for key, text in env.items()}
        (folder / path[1:]).mkdir(parents=True)
    (folder / mounts["data"][1:] / "lost+found").mkdir()
    (volume,) = (each for each in POD["volumes"] if each["name"] in mounts)
    for file, text in BY_NAME["ConfigMap", volume["configMap"]["name"]]["data"].items():
        (folder / mounts[volume["name"]][1:] / file).write_text(text)
    return env


def start(pods):
    for pod in pods:
        pod.start()
    for pod in pods:
        pod.wait(STARTUP)


def lose_volumes(pods):
    for pod in pods:
        pod.kill()
        shutil.rmtree(pod.env["HOLDFAST_DATA_DIR"])
