"""What only the simulation can judge, because it sees all nodes, disks and links at once.

What clients can hold against a cluster is in ``chaos.checker.promises``.
"""

from __future__ import annotations

from holdfast.chaos.checker.history import Violation

PROMISES: dict[str, str] = {
    # At every moment.
    "durable-vote": "A leader's votes are on the disks of those who gave them.",
    "snapshot-not-there": "A snapshot counts for a follower when it is on its disk.",
    "sent-again": "Over a connection without trouble, entries are sent once.",
    "term-inflation": "A node that reaches no majority does not raise its term.",
    "healthy-leader-deposed": "A broker that hears from a live leader votes for no other broker.",
    "stale-leader-lingers": "A deposed leader that reaches a follower of the new one ends at once.",
    "waiter-hangs": "Whoever waits for an entry that a snapshot jumped over is answered.",
    "stale-barrier": "A read barrier comes after all that was acknowledged before it was asked for.",
    "queue-bounded": "What waits in a broker for the log or a majority is within its bounds.",
    "leader-silent": "A leader gives its followers signs of life in time, however much it has to do.",
    "disk-stall": "No step of an event loop or an engine waits long for the disk.",
    "node-halted": "A node halts for a fault of its own disk only.",
    "states-differ": "No broker reports differing states, unless the simulator has made them differ.",
    "unhandled-error": "No error of ours ends in a loop's handler.",
    "history-unnamed": "A new cluster has its history id before it applies an operation.",
    "histories-mixed": "Different histories have different ids, and do not change each other's logs.",
    "founded-unasked": "Empty brokers elect no leader unasked, unless all are empty and have auto_found.",
    # After the last fault.
    "majority-stuck": "A majority of the voters takes records while the other brokers stay dead.",
    "no-recovery": "The cluster is whole again within its time, and its replicas the same.",
    "state-rows": "At rest all members hold the same state, row by row.",
    "clients-hang": "Every call of a client ends.",
    "group-stuck": "A group with a living member comes to the end of what it reads.",
    "worker-stuck": "A defined group with a willing member settles all there is but what is parked for good.",
    "timer-stuck": "Delayed records and ticks that are due are appended.",
    "not-repaired": "Damaged rows are repaired, or the broker asks for a new disk.",
    # Around a promotion.
    "promotion-loses-more": "A promoted site keeps all that its standby had, and its brokers agree.",
    "old-site-returns": "The old site is fenced once one of its brokers meets the promoted site.",
    # Around copies of disks.
    "copy-displaces": "A copy of a disk gets no link while its original runs, and disturbs no reader.",
    "copy-dials": "A copy whose settings give all members new addresses dials no old address.",
    "copy-unreported": "Production reports exactly the copies that dial it.",
    "replay-silent": "A following replay leaves a cut-off or frozen broker in 5 s, without gap or repeat.",
    # Around a restore.
    "restore-skips-records": "Groups get every record of a restored cluster, and running replays fail.",
    "restore-stops-client": "Publishers and members notice a restore once, and continue.",
    "restore-spoils-records": "A restored cluster stores a retried record, and a transaction's result, once.",
    # Around old snapshots of disks.
    "rollback-unnoticed": "A following replay has read the present log, or fails.",
    "rollback-overwrites": "An acknowledged record on an intact disk stays in the log, or can be exported.",
    "rollback-false-alarm": "An old snapshot of one disk stops no reader, and makes no broker foreign.",
    # Around a switch of sites.
    "switch-stuck": "An interrupted switch ends with all votes in the new site.",
    "switch-loses-records": "After a switch, every broker has every acknowledged record once.",
    # With cold data.
    "cold-data-differs": "Cold records are read, and their space is freed, as if they were in memory.",
    # With a slow leader.
    "job-repeated": "A healthy worker keeps its running jobs while the leader has not got round to it.",
    "dead-member-holds": "A dead worker's records move in time, and later only while the leader is behind.",
    # With slow disks.
    "slow-leader-stays": "A leader hands over if its disk alone is slow.",
    "needless-hand-over": "A leader hands over only to a faster majority, and not soon after another did.",
    "hand-over-loses-records": "After a slow leader's hand-over, a topic has each acknowledged record once.",
    # With a broker that applies an entry differently.
    "divergence-unnoticed": "A broker that a majority contradicts gets its verdict within the promised time.",
    "diverged-leads": "A diverged broker stops leading at once, and is never elected.",
    "diverged-serves": "A diverged broker serves no records, also after a restart.",
    "cure-fails": "A diverged broker names a cure, after which topics and groups have every record.",
    # With an interrupted operation of several entries.
    "half-done": "No state between an operation's entries loses a record, or runs a finished or parked one.",
    "operation-stuck": "An interrupted operation ends by itself or when it is repeated, and leaves no rows.",
    # With an archive.
    "archive-unreadable": "The object of every committed chunk is in the store, and is intact.",
    "archive-stuck": "Records that are due are archived once the faults have ended.",
    "archive-leftover": "At rest, the store holds only the objects that a topic needs.",
    # Of the simulation itself.
    "simulation-diverged": "Virtual time advances, and all replicas apply the same entries.",
}


def violation(promise: str, detail: str, at: float) -> Violation:
    """One that is named above.

    Raises:
        KeyError: it is not.
    """
    if promise not in PROMISES:
        raise KeyError(promise)
    return Violation(promise, detail, at)
