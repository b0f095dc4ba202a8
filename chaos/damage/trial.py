"""Tries one fault in a process of its own, and names the outcome."""

from __future__ import annotations

import io
import logging
import os
import resource
import signal
import traceback
from typing import NamedTuple

from holdfast.chaos.damage.faults import Fault
from holdfast.chaos.damage.scene import Scene
from holdfast.chaos.sim.cluster import Divergence

#: A refusal must contain one of these cures.
_CURES = (
    "empty its data directory",
    "empty it and let",
    "an empty directory",
    "move its data directory aside",
    "write the line",
    "LOCK and start again",
)
#: A trial that takes more processor time than this runs in a circle.
_SECONDS = 20

FAILED = "FAILED"


class Outcome(NamedTuple):
    """Holds the kind of an outcome, by which the sweep counts, and what was seen."""

    kind: str
    detail: str = ""


def try_fault(scene: Scene, fault: Fault) -> Outcome:
    """Return the outcome of a fault. A fork keeps the scene unchanged, and survives a crash of LMDB."""
    scene.restore_files()
    fault.do(scene.data_dir)
    reading, writing = os.pipe()
    if not (child := os.fork()):
        try:
            os.dup2(os.open(os.devnull, os.O_WRONLY), 2)
            resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
            signal.setitimer(signal.ITIMER_VIRTUAL, _SECONDS)
            outcome = _observe(scene)
            os.write(writing, "\n".join(outcome).encode(errors="replace"))
        finally:
            os._exit(0)
    os.close(writing)
    with open(reading, "rb") as pipe:
        kind, _, detail = pipe.read().decode().partition("\n")
    if status := os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]):
        name = signal.Signals(-status).name
        is_limit = fault.file.endswith("data.mdb") and fault.kind != "truncate" and name != "SIGVTALRM"
        return Outcome("limit: LMDB crashes" if is_limit else FAILED, name)
    return Outcome(kind or FAILED, detail)


def _observe(scene: Scene) -> Outcome:
    log = io.StringIO()
    logging.basicConfig(stream=log, level=logging.WARNING, format="%(message)s", force=True)
    try:
        return _judge(scene, log)
    except Divergence as error:
        kind = "limit: newest write" if "dropped the last record" in log.getvalue() else FAILED
        return Outcome(kind, f"{error}; {log.getvalue()[:400]}")
    except Exception:  # noqa: BLE001  (The outcome reports it.)
        return Outcome(FAILED, traceback.format_exc(limit=-3))


def _judge(scene: Scene, log: io.StringIO) -> Outcome:
    scene.start("n3", "n2")
    scene.work(100)
    scene.start("n1")
    scene.work(101)
    damaged = scene.scrub() and scene.scrub()
    scene.work(102)
    refusal = scene.refusal
    if alarms := scene.false_alarms():
        return Outcome(FAILED, f"a false alarm: {alarms[0]}")
    if refusal is None and (indexes := scene.writes.differing):
        return Outcome(FAILED, f"n2 has written other rows for entry {min(indexes)}, and keeps running")
    if refusal is not None:
        if not any(cure in str(refusal) for cure in _CURES):
            return Outcome(FAILED, f"the refusal names no cure: {refusal}")
        scene.replace_disk()
    scene.check_records()
    if refusal is None and damaged:
        return Outcome(FAILED, f"the damage stays: {log.getvalue()[:300]}")
    if tables := scene.differing_tables():
        kind = "limit: hidden rows" if scene.hides_rows(tables) else FAILED
        return Outcome(kind, f"n2 differs in {tables}; {log.getvalue()[:300]}")
    if refusal is not None:
        return Outcome("refused", str(refusal))
    return Outcome("repaired" if "repaired " in log.getvalue() else "harmless")
