"""Runs ``python -m holdfast.chaos.drills clients``."""

from __future__ import annotations

import argparse
import asyncio
import os
import shlex
import shutil
import sys
import tempfile
from pathlib import Path

from holdfast.chaos.alarms import find_alarms
from holdfast.chaos.drills.clients.history import ProgramError
from holdfast.chaos.drills.clients.judge import judge
from holdfast.chaos.drills.clients.steps import PROGRAM_LOG, Options, perform
from holdfast.chaos.keeper import INTERRUPTED, unwinding

NAME = "clients"


def main(arguments: list[str]) -> int:
    """Run the drill, print one line for each property, and return the exit status."""
    parser = _parser()
    given = vars(parser.parse_args(arguments))
    keep = given.pop("keep")
    options = Options(**given | {"patience": given["patience"] or given["max_pause"] + 20})
    if not options.command or shutil.which(options.command[0]) is None:
        parser.error(
            f"--command: {shlex.join(options.command[:1])!r} is no program. No shell runs the command"
        )
    # The settings of the user's own cluster must reach neither the drill's client nor the program.
    for name in [name for name in os.environ if name.startswith("HOLDFAST_")]:
        del os.environ[name]
    directory = Path(tempfile.mkdtemp(prefix="holdfast-drill-clients-"))
    try:
        with unwinding():
            passed = _run(options, directory)
        for alarm in find_alarms(directory):
            print(f"FAILED  A broker has a fault, which is not the program's: {alarm}", flush=True)
            passed = False
        if not passed and (log := directory / PROGRAM_LOG).exists():
            for line in log.read_text(errors="replace").splitlines()[-15:]:
                _say(f"the program's stderr: {line[:300]}")
        return 0 if passed else 1
    except KeyboardInterrupt:
        _say("interrupted")
        return INTERRUPTED
    finally:
        if keep:
            _say(f"the logs of the program and the brokers are in {directory}")
        else:
            shutil.rmtree(directory)


def _run(options: Options, directory: Path) -> bool:
    try:
        verdicts = judge(asyncio.run(perform(options, directory, _say)), options.max_pause)
    except ProgramError as error:
        print(f"FAILED  {error}", flush=True)
        return False
    print(*verdicts, sep="\n", flush=True)
    return not any(verdict.mistake for verdict in verdicts)


def _say(text: str) -> None:
    print(f"{NAME}: {text}", file=sys.stderr, flush=True)


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(
        prog=f"python -m holdfast.chaos.drills {NAME}",
        description="Test a client in any language against three brokers that freeze and crash. "
        "The page docs/reference/conformance.md says what the program must do.",
    )
    add = parser.add_argument
    add("--command", required=True, type=_words, help="the program and its arguments; no shell runs them")
    add("--secure", action="store_true", help="require TLS and a token")
    add("--balancer", action="store_true", help="put one TCP load balancer in front of the brokers")
    add("--replays", action="store_true", help="also start a named replay, which the program must ask for")
    add("--max-pause", type=_seconds, default=10.0, metavar="SECONDS", help="the longest pause (default: 10)")
    add(
        "--patience",
        type=_seconds,
        metavar="SECONDS",
        help="give up if the program finishes no new record for this long (default: --max-pause + 20)",
    )
    add("--keep", action="store_true", help="keep the logs of the program and the brokers")
    return parser


def _words(text: str) -> list[str]:
    try:
        return shlex.split(text)
    except ValueError as error:
        raise argparse.ArgumentTypeError(str(error)) from error


def _seconds(text: str) -> float:
    if not text.replace(".", "", 1).isdecimal() or not float(text):
        raise argparse.ArgumentTypeError(f"{text!r} is no positive number of seconds")
    return float(text)
