"""Runs kubectl against one named cluster, in a namespace of the test's own."""

from __future__ import annotations

import secrets
import shlex
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager

#: `kubectl rollout status` and `kubectl drain` would wait for ever.
_COMMAND_SECONDS = 600.0


class StepError(Exception):
    """A step of the test could not be completed."""


class Kubectl:
    """Adds the context and the namespace to every command."""

    def __init__(self, context: str) -> None:
        # With an empty name, kubectl would take the current context.
        if not context.strip():
            raise ValueError(
                "name the cluster, as in `make kubernetes-test CONTEXT=kind-kind`; "
                "the test drains nodes, so it never uses the current context"
            )
        self.namespace = f"holdfast-test-{secrets.token_hex(4)}"
        self._command = ["kubectl", f"--context={context}", f"--namespace={self.namespace}"]

    def run(self, *arguments: str, stdin: str = "") -> str:
        """Run a command, and return its output.

        Raises:
            StepError: the command has failed, or has not ended in time.
        """
        line = shlex.join(["kubectl", *arguments])
        try:
            done = subprocess.run(
                [*self._command, *arguments],
                input=stdin,
                capture_output=True,
                text=True,
                timeout=_COMMAND_SECONDS,
                check=False,
            )
        except (OSError, subprocess.TimeoutExpired) as error:
            raise StepError(f"`{line}` failed: {error}") from error
        if done.returncode:
            raise StepError(f"`{line}` failed:\n{done.stdout}{done.stderr}".rstrip())
        return done.stdout

    @contextmanager
    def own_namespace(self, *, keep: bool) -> Iterator[None]:
        """Create the namespace, and delete it with its volumes after the block unless told to keep it."""
        self.run("create", "namespace", self.namespace)
        try:
            self.run("label", "namespace", self.namespace, "pod-security.kubernetes.io/enforce=restricted")
            yield
        finally:
            if not keep:
                self.run("delete", "namespace", self.namespace)

    @contextmanager
    def borrowed_node(self, node: str) -> Iterator[None]:
        """Let the block cordon a node, and uncordon the node if the block fails.

        Raises:
            StepError: somebody else has cordoned the node.
        """
        if self.run("get", "node", node, "--output=jsonpath={.spec.unschedulable}") == "true":
            raise StepError(f"somebody else has cordoned {node}, so the test leaves that node alone")
        try:
            yield
        except BaseException:
            self.run("uncordon", node)
            raise
