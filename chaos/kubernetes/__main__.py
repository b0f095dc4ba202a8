"""Follow the manual for Kubernetes under load, in a new namespace, and check every record.

The exit status is 0 if all is well, 1 if the test has failed, and 2 if it was called wrongly.
"""

from __future__ import annotations

import argparse
import sys
import tempfile
import time
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

from holdfast.chaos.keeper import INTERRUPTED, unwinding
from holdfast.chaos.kubernetes.clients import Pauses
from holdfast.chaos.kubernetes.kubectl import Kubectl, StepError
from holdfast.chaos.kubernetes.load_pod import start_load
from holdfast.chaos.kubernetes.steps import Steps
from holdfast.chaos.released import MissingReleaseError

#: The steps, in the order in which they run.
STEPS = {
    "upgrade": Steps.upgrade,
    "rollout": Steps.rollout,
    "drain": Steps.drain,
    "lost-volume": Steps.lose_volume,
    "vacuum": Steps.vacuum,
    "scale": Steps.scale,
}
#: The longest waits that a rollout or a drain may cause.
_PUBLISH_SECONDS, _HANDLER_SECONDS = 1.0, 3.0


def fault_of(step: str, pauses: Pauses) -> str:
    """Say what is wrong with a step's result, or return an empty text."""
    if not pauses.published:
        return "nothing was published"
    if pauses.failed:
        return f"{pauses.failed} publishes failed"
    if step in ("rollout", "drain") and pauses.publish > _PUBLISH_SECONDS:
        return f"a publish waited longer than {_PUBLISH_SECONDS:g} s"
    if step in ("rollout", "drain") and pauses.handler > _HANDLER_SECONDS:
        return f"the handler waited longer than {_HANDLER_SECONDS:g} s"
    return ""


def _run(kubectl: Kubectl, overlay: Path, options: argparse.Namespace) -> list[str]:
    """Run the chosen steps, and return what went wrong."""
    repeats = {"rollout": options.rollouts, "drain": options.drains}
    chosen = [step for step in STEPS if step in options.steps for _ in range(repeats.get(step, 1))]
    steps, faults = Steps(kubectl, overlay, options.image), []
    _say(f"starting three brokers in the namespace {kubectl.namespace}")
    steps.start(options.old_image if "upgrade" in chosen else None)
    load = start_load(kubectl, options.image, options.rate)
    try:
        for step in chosen:
            began = time.monotonic()
            STEPS[step](steps)
            pauses = load.pauses()
            _say(
                f"{step}: seconds={time.monotonic() - began:.0f} published={pauses.published} "
                f"failed={pauses.failed} longest_publish_ms={pauses.publish * 1e3:.0f} "
                f"longest_handler_ms={pauses.handler * 1e3:.0f}"
            )
            if fault := fault_of(step, pauses):
                faults.append(f"{step}: {fault}")
    except StepError as error:
        # The later steps need a whole cluster, but the records can still be checked.
        faults.append(str(error))
        _show_pods(kubectl)
    try:
        verdict = load.verdict()
    except StepError as error:
        return [*faults, f"there is no verdict on lost records, because {error}"]
    tally = verdict.tally
    _say(f"acked={tally.acked} lost={tally.lost} duplicated={tally.duplicated} unknown={tally.unknown}")
    return faults + verdict.violations


def _show_pods(kubectl: Kubectl) -> None:
    with suppress(StepError):  # The first error says more.
        print(kubectl.run("get", "pods", "--output=wide"))
        print(kubectl.run("events", "--types=Warning"))


def _step_names(text: str) -> list[str]:
    names = text.lower().replace(",", " ").split()
    if not names or not set(names) <= set(STEPS):
        raise argparse.ArgumentTypeError(f"choose from {', '.join(STEPS)}")
    return names


def _say(text: str) -> None:
    print(f"kubernetes-test: {text}", flush=True)


def main(arguments: Sequence[str]) -> int:
    """Run the test, and return the exit status."""
    parser = argparse.ArgumentParser(prog="make kubernetes-test", description=__doc__)
    parser.add_argument("--context", default="", help="the kubectl context of the cluster; required")
    parser.add_argument("--image", default="holdfast:local", help="the image of this checkout")
    parser.add_argument("--old-image", default="holdfast:1.4.0", help="the image of the last release")
    parser.add_argument("--steps", type=_step_names, default="upgrade,rollout,drain,lost-volume,vacuum")
    parser.add_argument("--rollouts", type=int, default=1)
    parser.add_argument("--drains", type=int, default=3)
    parser.add_argument("--rate", type=float, default=40.0, help="the records per second")
    parser.add_argument("--keep", action="store_true", help="keep the namespace")
    options = parser.parse_args(arguments)
    try:
        kubectl = Kubectl(options.context)
    except ValueError as error:
        parser.error(str(error))
    try:
        with unwinding(), tempfile.TemporaryDirectory() as overlay, kubectl.own_namespace(keep=options.keep):
            try:
                faults = _run(kubectl, Path(overlay), options)
            except StepError as error:
                faults = [str(error)]
                _show_pods(kubectl)
    except (StepError, MissingReleaseError) as error:
        faults = [str(error)]
    except KeyboardInterrupt:
        return INTERRUPTED
    for fault in faults:
        _say(fault)
    _say("FAILED" if faults else "passed")
    return 1 if faults else 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
