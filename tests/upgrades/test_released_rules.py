"""At a released feature level every release does with each log entry what the first one with it does."""

from __future__ import annotations

import os
import subprocess
import sys
from collections import Counter
from dataclasses import asdict
from pathlib import Path
from random import Random

import msgspec
import pytest

from holdfast.chaos import released
from holdfast.cluster.commands import decode_entry, encode_entry, encode_op
from holdfast.cluster.configuration import Configuration, Member
from holdfast.cluster.levels import FIRST, LATEST
from holdfast.cluster.state.limits import limits_of
from holdfast.cluster.state.operations import OPERATIONS
from holdfast.common.feature_levels import LOWEST_SERVED
from holdfast.errors import StorageError
from holdfast.v1 import log_pb2
from tests.support import applying
from tests.support.applying import Change, Follower, History, Outcome, Report
from tests.support.old_levels import number_snapshots_as_of
from tests.support.random_log import RandomLog

from .workload import record_log

#: More of them by hand: HOLDFAST_SEEDS=500 pytest ...
SEEDS = int(os.environ.get("HOLDFAST_SEEDS", "24"))
ENTRIES = 150

#: Bounds that histories reach; every other one has the level's own.
SMALL = {
    "max_topics": 3,
    "max_partitions": 6,
    "max_groups": 3,
    "max_members_per_group": 2,
    "max_members": 3,
    "max_flows": 5,
    "max_retries": 4,
    "max_idempotency_keys_per_topic": 6,
    "max_idempotency_keys": 9,
    "max_settled_ahead": 8,
    "max_settle_runs": 4,
    "max_settle_retries": 4,
    "max_dead_bytes": 5,
    "max_transaction_bytes": 60,
    "max_producers": 4,
    "max_batches_per_append": 2,
    "step_rows": 2,
    "scan_rows": 3,
}

#: Operations that are done whatever they ask for.
NEVER_REFUSED = {"expire_producers", "expire_marks", "sweep"}


@pytest.fixture(params=sorted(released.OF_LEVEL))
def released_level(monkeypatch: pytest.MonkeyPatch, request: pytest.FixtureRequest) -> tuple[int, Path]:
    """A feature level, and the source of a release whose newest one it is."""
    number_snapshots_as_of(request.param, monkeypatch)
    return request.param, released.source(released.OF_LEVEL[request.param])


@pytest.mark.release(but=[str(level) for level in released.OF_LEVEL if level != 2])
def test_every_row_and_result_is_that_of_the_release(released_level: tuple[int, Path]) -> None:
    level, tree = released_level
    histories = []
    ours = []
    seen: Counter[tuple[str, bool]] = Counter()
    for seed in range(SEEDS):
        history, outcome = _draw(level, seed, SMALL if seed % 2 else {})
        histories.append(history)
        ours.append(outcome)
        for entry, change in zip(history.entries, outcome.changes, strict=True):
            seen.update(_kinds(entry, change))
    # Of each operation some were done and some refused: otherwise a difference might not be seen.
    for kind in RandomLog.KINDS:
        assert seen[kind, False] >= SEEDS // 4, kind
        assert seen[kind, True] >= SEEDS // 4 or kind in NEVER_REFUSED, kind

    theirs = _apply_by(tree, histories)
    ours_too = asdict(limits_of(level))
    # Those that came later bound operations that the level does not have.
    assert {name: ours_too[name] for name in theirs.limits} == theirs.limits
    _compare(ours, theirs.outcomes)


@pytest.mark.release(but=[str(level) for level in sorted(released.OF_LEVEL)[-2:]])
async def test_every_operation_gives_the_rows_of_the_release(released_level):
    level, tree = released_level
    own = await record_log(level) if level >= LOWEST_SERVED else _record_old_log(level)
    latest = await record_log(LATEST)
    # A later level's log shows whether this release ignores all that the older release does not know.
    histories = [History({}, log, _configuration(level)) for log in (own, latest, _unaudited(latest))]
    ours = applying.report(histories).outcomes
    done = {
        kind
        for history, outcome in zip(histories, ours, strict=True)
        for entry, change in zip(history.entries, outcome.changes, strict=True)
        for kind, refused in _kinds(entry, change)
        if not refused
    }
    of_level = {kind for kind, it in OPERATIONS.items() if it.since is None or it.since.level <= level}
    assert of_level - done - RandomLog.KINDS.keys() == set(), "use these operations in workload.py"
    _compare(ours, _apply_by(tree, histories).outcomes)


async def test_the_hash_is_the_same_with_another_protobuf_and_another_order_of_sets():
    # This checkout stands in for a release of its level, whose hashes the tests above compare as rows.
    log = await record_log(LATEST)
    histories = [History({}, log, _configuration(LATEST))]
    histories += [_draw(LATEST, seed, SMALL if seed % 2 else {})[0] for seed in range(4)]
    ours = applying.report(histories).outcomes
    other = {"PROTOCOL_BUFFERS_PYTHON_IMPLEMENTATION": "python", "PYTHONHASHSEED": "77"}
    theirs = _apply_in(other, histories).outcomes
    assert ours[0].changes != theirs[0].changes, "the workload stores no map whose bytes differ"
    assert list(map(_hashes, ours)) == list(map(_hashes, theirs))
    assert len(_hashes(ours[0])) > len(log) // 2


def _hashes(outcome: Outcome) -> list[bytes | None]:
    return [row[2] for change in outcome.changes for row in change.rows if row[:2] == ("cluster", b"hash")]


def _compare(ours: list[Outcome], theirs: list[Outcome]) -> None:
    for history, (mine, expected) in enumerate(zip(ours, theirs, strict=True)):
        for number, (change, other) in enumerate(zip(mine.changes, expected.changes, strict=True)):
            if any(row[0] == "erasures" for row in change.rows):
                # A step of an erasure now also wakes its own broker's groups. That signal is not replicated.
                other.topics_changed |= change.topics_changed
            assert change == other, f"history {history}, entry {number + 1}: {_difference(change, other)}"
        assert mine.snapshot == expected.snapshot, f"history {history}: the snapshot"


def _configuration(level: int) -> bytes:
    return b"" if level == FIRST else Configuration((Member("n1"),), level).encode()


def _unaudited(log: list[bytes]) -> list[bytes]:
    """Remove the audit records, which a cluster without security writes only from level 9 on."""
    plain = []
    for entry in log:
        time_us, (decoded,) = decode_entry(entry)
        audited = decoded.op.audited
        if audited.HasField("op"):
            blob = entry[decoded.blob_start :][: decoded.blob_length - audited.batch_length]
            plain.append(encode_entry(time_us, [encode_op(audited.op, [blob])]))
        else:
            plain.append(entry)
    return plain


def _draw(level: int, seed: int, limits: dict[str, int]) -> tuple[History, Outcome]:
    """Random entries, each drawn to suit what the ones before it gave."""
    configuration = _configuration(level)
    history = History(limits, [], configuration)
    follower = Follower(limits, configuration)
    log = RandomLog(Random(seed), lambda: follower.w)
    changes = []
    for _ in range(ENTRIES):
        history.entries.append(log.entry())
        changes.append(follower.apply(history.entries[-1]))
    return history, Outcome(changes, follower.stream())


def _difference(ours: Change, theirs: Change) -> str:
    """The rows in which two changes differ, ours first; all of a change when its rows agree."""
    pairs = zip((ours, theirs), (theirs, ours), strict=True)
    rows = [[row for row in one.rows if row not in other.rows] for one, other in pairs]
    return f"{rows[0]} != {rows[1]}" if any(rows) else f"{ours} != {theirs}"


def _kinds(entry: bytes, change: Change) -> list[tuple[str, bool]]:
    """Each operation of an entry, also inside an audited one, and whether it was refused."""
    try:
        ops = decode_entry(entry)[1]
    except StorageError:
        return []
    refused = [log_pb2.OpResult.FromString(result).HasField("error") for result in change.results]
    return [
        (op.WhichOneof("op") or "", error)
        for each, error in zip(ops, refused, strict=True)
        for op in (each.op, each.op.audited.op)
    ]


def _record_old_log(level: int) -> list[bytes]:
    """Return the workload's log from the last release that served clients at every level."""
    program = (
        "import asyncio, sys, msgspec; from tests.upgrades.workload import record_log; "
        f"sys.stdout.buffer.write(msgspec.msgpack.encode(asyncio.run(record_log({level}))))"
    )
    environment = os.environ | released.environment(released.source(released.OF_LEVEL[LOWEST_SERVED]))
    output = subprocess.check_output([sys.executable, "-c", program], env=environment, timeout=100)
    return msgspec.msgpack.decode(output, type=list[bytes])


def _apply_by(tree: Path, histories: list[History]) -> Report:
    return _apply_in(released.environment(tree), histories)


def _apply_in(environment: dict[str, str], histories: list[History]) -> Report:
    done = subprocess.run(
        [sys.executable, applying.__file__],
        input=msgspec.msgpack.encode(histories),
        env=os.environ | environment,
        stdout=subprocess.PIPE,
        check=True,
        timeout=100,
    )
    return msgspec.msgpack.decode(done.stdout, type=Report)
