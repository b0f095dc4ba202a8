"""The names of all promises the checker judges, and what each means."""

from __future__ import annotations

from collections import Counter

from holdfast.chaos.checker.history import Violation

DELIVERY: dict[str, str] = {
    "handed-mismatch": "What a handler is given is what the log holds there.",
    "handed-lost": "At rest every record of a group is settled by somebody, or waits; none is simply gone.",
    "handed-after-settled": "A record that was confirmed as settled is never delivered again.",
    "answer-changed": "A call that is repeated under its request id is given the same records.",
    "once-at-most": "A group that asked for it is handed no record twice.",
    "key-overlap": "Two records of one key are never in two handlers at once, nor is one record.",
    "key-order": "Only the first unsettled record of each key is delivered.",
    "partition-order": "In a group ordered by partition, one member gets a partition's records in order.",
    "order-ends-old": "A record comes again after a later one of its key only if the later ones follow.",
    "handed-filtered": "No member is handed a record that its group's filter rejects.",
    "tenant-limit": "A tenant has no more records at once than its group allows, with all members together.",
    "retry-early": "A failed record comes again no sooner than asked for, or than the policy says.",
    "retry-forgotten": "A failed record comes again in time, and is remembered until it is settled.",
    "attempts-regress": "The number of an attempt rises by one with each failure, and never falls.",
    "attempts-over": "No record is tried more often than allowed, nor charged for what others did.",
    "blame-unproven": "A record loses an attempt only if it failed, ran too long, or was lost on its own.",
    "killer-unstopped": "A record that kills its members costs its attempts and the crashes of one search.",
    "alone-too-early": "A process pauses for a suspect only after all the losses of a search.",
    "dead-and-alive": "A record is in its group or a dead letter, never both, never neither.",
    "fenced-effect": "A transaction takes effect completely or not at all, as its response said.",
    "consumed-twice": "No record of a group is used up by two transactions, or by one and an ack.",
    "effect-twice": "A handler with an inbox commits one effect for a record.",
    "needless-move": "No more partitions change hands than must for each member to have its share.",
    "stale-generation": "A request with an outdated generation has no effect.",
    "lag-wrong": "Two nodes that have applied the same index say the same lag; at rest it is exact.",
    "group-replicas": "At rest all nodes hold the same of every group.",
    "calls-beside": "No two calls of one program handle the same ordered key or partition at once.",
    "call-misreported": "Workers report each call's outcome, and release the records of cancelled calls.",
    "hooks-around": "Nothing of a partition is handled but between its on_assigned and its on_revoked.",
    "hooks-apart": "A partition's new member starts only after the old member has saved its state.",
    "hook-state": "What on_revoked puts away is what was acknowledged, and nobody is handed that again.",
    "pause-silent": "Delivery that stands still at a bound says so.",
}

PROMISES: dict[str, str] = {
    # Consensus, told by the simulator while it runs.
    "election-safety": "A term has at most one leader.",
    "leader-completeness": "A new leader's log holds every entry committed before its term.",
    "log-matching": "A log index that is committed has one term, on every node and for ever.",
    "state-machine-safety": "Every node applies the same entry at the same log index.",
    "apply-order": "A node applies log indexes one by one, in order, none twice within a run.",
    "durable-majority": "What is committed lies on stable storage of a majority.",
    "commit-regress": "A leader's commit index never goes back within its term.",
    # Records.
    "lost-record": "An acknowledged record is in the log until retention removes it.",
    "wrong-offset": "An acknowledged offset holds exactly the record it was acknowledged for.",
    "duplicate-record": "A record of an idempotent producer is in the log at most once.",
    "repeated-key": "Within its window an idempotency key is in the log once; every answer names that place.",
    "failed-record": "A publish that was reported as failed left no record, and no reader saw one.",
    "unpublished-record": "The log of a topic holds, and readers are shown, only what was published to it.",
    "offset-gap": "Offsets of a partition are ascending and without a gap, on every replica.",
    "producer-order": "Records of one producer lie in a partition in the order they were published in.",
    "real-time-order": "A record published after another was acknowledged lies behind it in the partition.",
    "key-partition": "Records of one key lie in one partition.",
    "unasked-trim": "Nothing is trimmed from a topic without retention.",
    # Replicas.
    "replica-contents": "All replicas of a partition hold the same records at the same offsets.",
    "replica-offsets": "All replicas of a partition have the same start and end offset.",
    "replica-digest": "All replicas of a partition have the same digest and the same stored bytes.",
    "no-final-state": "The history shows the logs at rest, so that it can be judged at all.",
    # Reads.
    "read-gap": "A replay gives offsets in order and leaves out nothing the log holds.",
    "read-mismatch": "An offset gives the same record on every replica and at every time.",
    "stale-read": "A linearizable read shows what was acknowledged, or shown by another, before it began.",
    "stale-offset": "A linearizable read of a group's offset shows no less than was confirmed before.",
    # Groups.
    "delivery-mismatch": "A delivered record is the one the log holds at that offset.",
    "delivery-step-back": "Within one session and assignment offsets only go forward.",
    "delivery-skip": "A member is given every record the log holds and the group has not acknowledged.",
    "delivery-unassigned": "A member is given records of its own partitions only.",
    "assigned-twice": "In one generation of a group a partition belongs to one member.",
    "start-skip": "An assignment starts no later than the first record the group has not acknowledged.",
    "start-step-back": "An assignment starts no earlier than the group's offset confirmed before it.",
    "offset-regress": "The committed offset of a group never goes back.",
    "offset-ahead": "The committed offset of a group never passes a record that was not acknowledged.",
    # Grants and tokens.
    "access-lost": "A grant or a token that was confirmed is there until it is taken away.",
    "access-returned": "A grant or a token that was taken away, or never given, is on no node.",
    "trail-gap": "The audit topic has one record for each change of grants and tokens, in their order.",
    # Cuts and merged replays.
    "cut-misses": "A replay between two cuts has every record that was acknowledged between them, or fails.",
    "cut-exceeds": "A replay between two cuts has no record from before the first or after the second.",
    "cut-splits": "No cut lies inside a transaction.",
    "merged-order": "A record that was acknowledged before another was published is replayed before it.",
    "merged-differs": "Every merged replay of the same window gives the same sequence.",
    # Named replays.
    "replay-lost": "A replay that is done has delivered every matching record of its window.",
    "replay-foreign": "A replay delivers only matching records that its group had handled when it started.",
    "replay-twice": "An exactly-once group commits each record of a replay once.",
    "replay-mark": "Replayed records carry the replay's name and go to on_replay; live records do neither.",
    "replay-slots": "Live and replayed records together stay within a handler's concurrency.",
    "replay-count": "A named replay reports how many records its handlers have handled.",
    "replay-rate": "A replay delivers no more records than its rate allows.",
    "replay-stuck": "A replay with a willing worker ends once the faults are over.",
    # Erasures.
    "erased-readable": "When an erase returns, no confirmed broker has the key's records, then or later.",
    "erased-other": "An erase removes no record of another key, and none that is written after it.",
    "erase-tombstone": "A compacted topic gets a tombstone for each key that is erased from it.",
    "erase-stuck": "An erase that has begun finishes, whichever broker leads.",
    "vacuum-leftover": "A broker that says that it needs no vacuum holds no byte of an erased record.",
    "withdrawn-readable": "When a withdrawal returns, its records and their copies are gone for good.",
    "withdrawn-other": "A withdrawal counts and removes nothing but the selected records and their copies.",
    "withdrawn-partly": "A withdrawal whose call fails removes all of its records and copies, or none.",
    # Pauses and recalls.
    "pause-ignored": "A healthy worker begins no call later than a second after its group was paused.",
    "recall-missed": "After a second, a healthy worker begins no record that the leader would not send.",
    "recall-costs": "A pause or a recall costs no record an attempt, and repeats no call.",
    "recall-order": "Recalled records keep their order.",
    "recall-hooks": "A pause or a recall runs no partition hook.",
    "recall-lost": "After a pause or a recall, every record that nobody has removed is handled.",
    # Routes.
    "route-lost": "A route or its repair copies every match. A record that fails becomes a dead letter.",
    "route-duplicate": "A route makes one copy or one dead letter of a record, and no second one.",
    "route-foreign": "A route copies only matches, unchanged but for the key that it computes.",
    "route-order": "Copies of one key are in the order of their originals, unless they are marked as late.",
    "route-counts": "A route's counts are those of its copies and its errors.",
    # Delayed records and schedules.
    "timer-early": "No delayed record and no tick is appended before it is due.",
    "timer-twice": "A delayed record is appended at most once.",
    "timer-lost": "A confirmed delayed record is appended or waits, unless it was cancelled or replaced.",
    "cancel-ignored": "A delayed record whose cancellation has succeeded is never appended.",
    "tick-twice": "A tick of a schedule fires at most once.",
    "tick-lost": "A schedule that makes up for all missed ticks leaves none out.",
    # Compaction.
    "compact-changed": "A record of a compacted topic is the one that was appended at its offset.",
    "compact-lost": "Compaction keeps the latest value of each key, records without a key, and other topics.",
    "compact-early": "A record stays until its successor is old enough, and a tombstone until it expires.",
    "compact-revived": "A value that a pass has removed, or that a tombstone has deleted, is not read again.",
    "compact-stuck": "A group passes removed records, and its lag reaches zero.",
    # Groups with a definition: what `delivery` judges.
    **DELIVERY,
}


class Findings:
    """Collects violations: all are counted, the first few of each promise are kept.

    A diverged replica gives one violation a record; nobody reads a hundred thousand of them.
    """

    def __init__(self, keep: int = 50) -> None:
        self.counts: Counter[str] = Counter()
        self._keep = keep
        self._found: list[Violation] = []

    def add(self, promise: str, detail: str, at: float = -1.0) -> None:
        """Note one violation.

        Raises:
            KeyError: the promise has no entry in `PROMISES`.
        """
        if promise not in PROMISES:
            raise KeyError(promise)
        self.counts[promise] += 1
        if self.counts[promise] <= self._keep:
            self._found.append(Violation(promise, detail, at))

    def violations(self) -> list[Violation]:
        """What was found, in the order found, with a last line per promise for those not kept."""
        more = [
            Violation(promise, f"and {count - self._keep} more like these")
            for promise, count in self.counts.items()
            if count > self._keep
        ]
        return self._found + more
