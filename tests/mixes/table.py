"""Lists everything that a mix can draw: a group's options, kinds of records, and actions.

A *choice* is a name with one of its values, such as ``ordering=key``. Other names have their defaults.
"""

from __future__ import annotations

from typing import Any, NamedTuple

from holdfast import Breaker, Retry

#: These are seconds: of a healthy call, until a call times out, and between two looks at timeouts.
QUICK, TIMEOUT, SWEEP = 1.0, 20.0, 5.0
#: A call of the choice ``stocks`` takes this many seconds, and a crash may repeat the calls of so many.
BRIEF, COLLECTED = 0.022, 0.1
#: A worker that is stopped may finish its work for this many seconds.
GRACE = 3 * TIMEOUT
#: A call that ignores its cancellation takes this many seconds, which is more than twice ``max_lease``.
DEAF = 70.0
#: A retry waits at least this many seconds, and a killed worker is back after that many.
BACKOFF, RESTART = 2.0, 10.0
#: A slow load reads one retry, and then pauses for this many seconds.
STEP_PAUSE = 0.5


class Entry(NamedTuple):
    """Describes a name that can be drawn.

    Attributes:
        values: the values by their labels. A value that depends on the run is True, and the run supplies it.
        needs: requirements of a mix with this name. Each lists names or choices, of which one must be drawn.
        excludes: names or choices that cannot be drawn with this name.
    """

    values: dict[str, Any]
    needs: tuple[str, ...] = ()
    excludes: str = ""


def flag(*needs, excludes=""):
    return Entry({"": True}, needs, excludes)


def one_of(*values, needs=(), excludes=""):
    return Entry({str(value): value for value in values}, needs, excludes)


def _retry(attempts):
    return Retry(attempts, BACKOFF, 2 * BACKOFF, jitter=0)


SET_LATER = ("max_lease", "ack_timeout", "max_unacked", "max_retrying")
_UNLEASED = "semantics=at_most_once"
_SHARED = "ordering=key ordering=none"

#: These are the options of ``subscriber`` and ``GroupDefinition``.
OPTIONS = {
    "topics": flag(excludes="patterns"),
    "patterns": flag(),
    "exclude": flag("patterns"),
    "start": one_of("latest", "cut", "time"),
    "time_basis": one_of("record", needs=("start=time",)),
    "semantics": one_of("at_most_once", "exactly_once"),
    "ordering": one_of("partition", "key", "none"),
    "concurrency": one_of(1, 2, 4),
    "batch": one_of(4, 30),
    "max_wait": one_of(2, needs=("batch",)),
    "prefetch": one_of("least", 120),
    "prefetch_bytes": one_of(100),
    "payload": flag(excludes="decode"),
    "decode": flag(),
    "on_unknown_type": one_of("reject", "skip", needs=("payload",)),
    "retry": Entry({"endless": _retry(0), "1": _retry(1), "3": _retry(3)}, excludes=_UNLEASED),
    "dead_letter": flag(excludes=_UNLEASED),
    "create_dead_letter": one_of(False, needs=("dead_letter",)),
    "timeout": Entry({"": TIMEOUT}),
    "breaker": Entry({"": Breaker()}, excludes=_UNLEASED),
    "fatal": flag(),
    "classify": flag(),
    "around": flag(),
    "on_assigned": flag("ordering=partition", excludes="on_replay=run"),
    "on_revoked": flag("ordering=partition", excludes="on_replay=run"),
    "prune": flag(),
    "prune_every": one_of(30, needs=("prune",)),
    "ack_timeout": one_of(5),
    "max_lease": one_of(30, excludes=_UNLEASED),
    "max_unacked": one_of(8),
    "max_retrying": one_of(2, excludes=_UNLEASED),
    "where": flag(),
    "on_filter_error": one_of("dead_letter", "skip", needs=("where", "dead_letter")),
    "fair_by": one_of("key", "tenant", needs=(_SHARED,), excludes=_UNLEASED),
    "tenant_rate": one_of("10/m", needs=("fair_by",)),
    "tenant_concurrency": one_of(1, 2, needs=("fair_by",)),
    "rate_limit": one_of("15/m"),
    "on_replay": one_of("run", "function"),
    "workers": one_of(2, 3),
}

#: These are the options of ``start_replay``.
REPLAY_OPTIONS = {
    "replay.start": one_of("cut", "time", needs=("start_replay",)),
    "replay.end": flag("start_replay"),
    "replay.topics": flag("start_replay"),
    "replay.where": flag("start_replay"),
    "replay.rate": one_of(0.125, needs=("start_replay",)),
    "replay.time_basis": one_of("append", needs=("start_replay", "replay.start=time")),
}

#: These are the kinds of records besides healthy ones. ``worker.py`` says what the handler does with each.
KINDS = {
    "keyless": flag(),
    "flaky": flag(),
    "fails": flag(),
    "fails_slowly": flag(),
    "fails_in_replay": flag("start_replay"),
    "hangs": flag("timeout max_lease"),
    "kills": flag(),
    "rejected": flag(),
    "parked": flag(),
    "postponed": flag(),
    "fatal_error": flag("fatal classify"),
    "undecodable": flag("payload decode"),
    "unknown_type": flag("payload"),
    "filter_error": flag("where"),
}

_PASSING = ("keyless", "flaky", "postponed")

#: These actions must fall into a slow load. The values are their names in ``GroupLoads.counts``.
IN_LOADS = {
    "pause_group": "pause",
    "seek_group": "seek",
    "restore_parked": "restore",
    "erase": "erase",
    "change_leader": "election",
}

#: One of these actions falls into the backlog of the choice ``stocks``.
IN_STOCKS = ("kill_worker", "change_leader", "deploy", "pause_group")

#: These choices change how another choice is played.
VARIANTS = {
    # From the arrival of the bad records on, the calls for this kind take long, and go on when cancelled.
    "ignores_cancel": one_of("hangs", "fails_in_replay"),
    # The workers join a group without ``SET_LATER``, and an operator sets these before the bad records come.
    "set_later": flag(" ".join(SET_LATER)),
    # The leader is killed just before or just after an operator stops work.
    "leader_dies": one_of("before", "after", needs=("pause_group recall",)),
    # Each load of the group takes many steps, and the leader is killed just before each action of `IN_LOADS`.
    "tiny_steps": flag("parked", " ".join(IN_LOADS), excludes=_UNLEASED),
    # Two retries stop the whole group. So no record may fail for ever, or the others would rightly starve.
    "small_table": flag("flaky", excludes=" ".join([_UNLEASED, *(it for it in KINDS if it not in _PASSING)])),
    # The first worker reads only the second topic, and the others only the first.
    "own_topics": flag("topics", "workers", _SHARED),
    # Workers with brief calls work off a backlog, in which they hold a stock and collect their acks.
    "stocks": flag(
        " ".join(IN_STOCKS),
        excludes="semantics fair_by rate_limit max_lease max_unacked batch prefetch=least prefetch_bytes "
        "tiny_steps",
    ),
    # A retry becomes due while a backlog waits for the same limit, long after the previous retry.
    "timed_retry": flag(
        "tenant_concurrency tenant_rate rate_limit", _SHARED, excludes="retry=1 breaker start_replay"
    ),
}

#: These are the client's actions on groups, and faults of workers and brokers. ``actions.py`` has each.
ACTIONS = {
    "start_replay": flag("on_replay"),
    "pause_replay": flag("start_replay"),
    "resume_replay": flag("replay.rate"),
    "cancel_replay": flag("start_replay"),
    "put_group": flag(),
    "change_fair_by": flag("parked", _SHARED, excludes=f"{_UNLEASED} tenant_rate tenant_concurrency"),
    "relax_leases": one_of("raised", "lifted", needs=("max_lease",)),
    "seek_group": one_of("back", "latest", "undone", "append_time", "restored", "back_restored"),
    "delete_group": flag(),
    "skip_records": flag(excludes=_UNLEASED),
    "retry_record": flag("parked", excludes=_UNLEASED),
    "discard_record": flag("parked", excludes=_UNLEASED),
    "dead_letter_record": flag("parked", "dead_letter"),
    "resolve_records": flag("parked", excludes=_UNLEASED),
    "restore_parked": one_of("retry", "discard", needs=("parked",), excludes=_UNLEASED),
    "redrive_dead_letters": flag("rejected", "dead_letter"),
    "discard_dead_letters": flag("rejected", "dead_letter"),
    "erase": flag(),
    "pause_group": flag(),
    "recall": one_of("erase", "withdraw", "discard", "filter", "rate", excludes=_UNLEASED),
    "deploy": flag(),
    "kill_worker": flag(),
    "change_leader": flag(),
}

#: An application repeats one of these while records wait, and the group must still finish them.
DISTURBANCES = {
    "keeps": one_of("cancelling", "erasing", "pausing", excludes=_UNLEASED),
}

TABLE = OPTIONS | REPLAY_OPTIONS | KINDS | VARIANTS | ACTIONS | DISTURBANCES

#: These rules concern one value of a name. They have the form of ``Entry.needs`` and ``Entry.excludes``.
VALUE_NEEDS = {
    "retry=1": ("dead_letter",),
    "retry=3": ("dead_letter",),
    "ignores_cancel=hangs": ("hangs",),
    "ignores_cancel=fails_in_replay": ("fails_in_replay", "timeout"),
}
VALUE_EXCLUDES = {"ordering=key": _UNLEASED}

#: A mix that has a limit also lowers it, and reverts that change.
LIMITS = ("rate_limit", "tenant_rate", "tenant_concurrency", "replay.rate")

#: With one of these, every delivery may need a search. All other mixes must take the fast path.
MAY_SEARCH = (
    *("semantics", "max_lease", "where", "fair_by", "change_fair_by", "rate_limit"),
    *("recall=filter", "keeps=erasing"),
)

#: Every run makes these calls, which change no delivery; see ``Operator.look``.
IN_EVERY_RUN = (
    *("create_group", "group", "groups", "lag", "retries", "diagnose_group", "stuck_records"),
    *("find_record", "dead_letters", "group_position", "replays", "replay_info", "subscriber", "include"),
    "records_in_flight",
)

_OTHER_WAY = "tests/contract compares this way to consume with handlers"
#: These names are never drawn, for the given reasons.
EXCUSED = {
    "once": "it needs a real database; tests/contract runs its scenarios with both kinds of session",
    "reply": "it adds a sent record to a call; tests/requests and the drill `requests` try its faults",
    "activity": "it only reads the samples of the console's plots",
    "wait_for_group": "it only reads, until the group has finished its records",
    "seek_effects": "it only reads",
    "failed_places": "it only reads, and the simulator restores all parked records by the same requests",
    "on_made": "it is called once, before the handler runs",
    "replay.name": "it only names the replay",
    "replay.group": "it only names the group",
    "replay.timeout": "it limits the call, and not the replay",
    "restore": "it is the former name of restore_parked",
    "resume_group": "the action pause_group ends with it",
    "run": "a test bus runs the handlers in its place",
    "stop": "the action deploy stops one worker in the same way",
    "join": _OTHER_WAY,
    "subscribe": _OTHER_WAY,
    "receive": _OTHER_WAY,
    "settle": _OTHER_WAY,
}
