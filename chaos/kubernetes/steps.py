"""The steps of the test. They read their commands from the manual, so that the page is what gets tested."""

from __future__ import annotations

import itertools
import json
import os
import re
import shlex
import shutil
from pathlib import Path

from holdfast.chaos import released
from holdfast.chaos.kubernetes.kubectl import Kubectl

_ROOT = Path(__file__).resolve().parents[2]
#: Only the brokers of one run have this label, with the namespace as its value.
_LABEL = "holdfast-test"
#: Volumes cost money in a cloud, and the load needs little space.
_SMALL_VOLUMES = [
    {"op": "replace", "path": "/spec/volumeClaimTemplates/0/spec/resources/requests/storage", "value": "4Gi"},
    {
        "op": "add",
        "path": "/spec/template/spec/containers/0/env/-",
        "value": {"name": "HOLDFAST_QUOTA_BYTES", "value": "1GiB"},
    },
]


def commands(heading: str) -> list[list[str]]:
    """Return the arguments of each kubectl command that the manual prints under a heading."""
    page = (_ROOT / "docs/operate/kubernetes.md").read_text().replace("\\\n", "")
    section = page.split(f"\n## {heading}\n")[1].split("\n## ")[0]
    lines = re.findall(r"^    kubectl (.*?)(?: &&)?$", section, re.M)
    return [shlex.split(line, comments=True) for line in lines]


class Steps:
    """Does what an operator does. Each step ends when all brokers are ready again.

    Args:
        overlay: an empty folder, which stands for the operator's overlay.
        image: the image of this checkout.
    """

    def __init__(self, kubectl: Kubectl, overlay: Path, image: str) -> None:
        self._kubectl = kubectl
        self._overlay = overlay.resolve()
        self._image = image
        self._to_drain = itertools.cycle(range(3))

    def start(self, old_image: str | None) -> None:
        """Found the cluster. With an old image, use the brokers' file of the last release too."""
        if old_image is None:
            self._write_overlay(self._image)
        else:
            tree = released.source(released.LAST_RELEASE)
            shutil.copy(tree / "deploy/kubernetes/holdfast.yaml", self._overlay)
            self._write_overlay(old_image, "holdfast.yaml")
        self._follow("Start")

    def upgrade(self) -> None:
        """Apply the files and the image of this checkout, and raise the feature level."""
        self._write_overlay(self._image)
        self._follow("Update")
        self._kubectl.run("exec", "holdfast-0", "--", "holdfast", "cluster", "upgrade")

    def rollout(self) -> None:
        """Restart all brokers."""
        self._follow("Restart")

    def drain(self) -> None:
        """Drain the node of the next broker in turn."""
        pod = f"holdfast-{next(self._to_drain)}"
        node = self._kubectl.run("get", "pod", pod, "--output=jsonpath={.spec.nodeName}")
        with self._kubectl.borrowed_node(node):
            self._follow("Drain a node", node)

    def lose_volume(self) -> None:
        """Give a broker an empty volume."""
        self._follow("Replace a lost volume")

    def vacuum(self) -> None:
        """Vacuum a broker's volume."""
        self._follow("Vacuum")

    def scale(self) -> None:
        """Grow to five brokers, and shrink to three."""
        self._follow("Add brokers")
        self._follow("Remove brokers")

    def _follow(self, heading: str, node: str = "") -> None:
        namespace = self._kubectl.namespace
        ours = {"deploy/kustomize/mine": str(self._overlay), "NODE": node}
        for printed in commands(heading):
            arguments = [
                ours.get(word, word).replace(".default.svc", f".{namespace}.svc") for word in printed
            ]
            if arguments[0] == "drain":
                # A drain ignores the namespace, and would evict the pods of others too.
                arguments.append(f"--pod-selector={_LABEL}={namespace}")
            self._kubectl.run(*arguments)

    def _write_overlay(self, image: str, resource: str = "") -> None:
        label = {"op": "add", "path": f"/spec/template/metadata/labels/{_LABEL}"}
        patch = [*_SMALL_VOLUMES, label | {"value": self._kubectl.namespace}]
        overlay = {
            # Kustomize refuses an absolute path.
            "resources": [resource or os.path.relpath(_ROOT / "deploy/kustomize/insecure", self._overlay)],
            "images": [_image_rule(image)],
            "patches": [{"target": {"kind": "StatefulSet"}, "patch": json.dumps(patch)}],
        }
        (self._overlay / "kustomization.yaml").write_text(json.dumps(overlay))


def _image_rule(image: str) -> dict[str, str]:
    """Return the rule by which kustomize puts an image in the place of ours."""
    if "@" in image:
        name, digest = image.split("@", 1)
        return {"name": "holdfast", "newName": name, "digest": digest}
    name, tag = image.rsplit(":", 1) if ":" in image.rsplit("/", 1)[-1] else (image, "latest")
    return {"name": "holdfast", "newName": name, "newTag": tag}
