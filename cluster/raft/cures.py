"""Lists the faults of PySyncObj 0.3.17 and where each is fixed, with a switch for each safety fix.

All switches are on, always, in production. The simulator turns one off to show that its checks find the
fault: a checker is trusted only after it has caught a planted bug. ``tests/raft/faults`` shows each fault on
the stock classes, and that ours have it no more. Comments in this folder name faults by these numbers:

1.  An append truncates everything behind its ``prev``, even an empty or an old one: ``inbound.examine``, and
    our own ack instead of the library's.
2.  An ack sets the next index back, so all that is in flight is sent again: ``Leading``, ``shipping.py``.
3.  A snapshot chunk moves the commit index without a look at the log: ``Following.note_leader``.
4.  A snapshot that does not load is acknowledged as if it had: ``snapshots.py``.
5.  A crash between snapshot and trim clears the whole journal: log and state are in one store,
    ``journal.py``.
6.  Log, term and vote are never fsynced: ``journal.py``; acks and votes wait for the commit,
    ``frame_sender.py``.
7.  A kill during compaction loses entries: ``journal.py``.
8.  The journal has no checksums, and at most 4 GiB: ``journal.py``.
9.  The leader counts its own copy before that is durable: ``Applying._cap_commit``.
10. An ack carries no term, and may be counted in a later one: ``Envelope``, ``RaftCore._same_run``.
11. Votes are counted twice, and those of strangers: ``RaftCore.receive``, ``voting.py``.
12. A stored commit index beyond the log's end commits what no leader has: ``StoreJournal.reload``.
13. An entry whose apply raises runs again with every tick: it is passed, whatever it gave, ``applying.py``.
14. An entry of an unknown code version is applied twice: ``messages.has_foreign_kind`` refuses such.
15. Two changes of membership at once may have majorities apart: refused likewise.
16. A large entry sent in pieces ends several times: never in pieces, ``adapter.configuration``.
17. Snapshot chunks carry no id and no offset, so two snapshots may be spliced: ``snapshots.py``.
18. A follower that receives a snapshot answers nothing, so its leader steps down: ``snapshots.py``.
19. A snapshot that cannot be read raises on both sides: ``snapshots.py``.
20. A deposed leader is not told, and serves old reads for 30 s: ``Following.heed_leader``, ``reads.py``.
21. A node that comes back deposes a healthy leader, and is repaired entry by entry: ``election.py``,
    ``voting.py``, hints in refusals.
22. Callbacks are lost when a snapshot passes their index, or a link breaks: ``requests.py``.
23. The pipe that wakes the library fills up and raises: it is not used, ``adapter.configuration``.
24. DNS is asked within the tick, and holds up heartbeats: ``adapter.NullResolver``; the transport is ours.
25. What peers send is unpickled before anybody knows them: protobuf only, ``messages.py``.
26. Not the library's alone: a node that lost its disk votes as if it had no past: ``rejoin.py``.
"""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class Cures:
    keep_matching_entries: bool = True  # Fault 1: an append never truncates entries that match.
    next_index_forward: bool = True  # Fault 2: an ack never moves the next index back.
    snapshot_commit_zero: bool = True  # Fault 3: a snapshot chunk does not move the commit index.
    halt_on_bad_snapshot: bool = True  # Fault 4: a snapshot that fails to load is not acknowledged.
    hold_until_durable: bool = True  # Fault 6: acks and votes are sent only after the flush.
    leader_counts_durable: bool = True  # Fault 9: the leader's own copy counts only once it is durable.
    drop_stale_replies: bool = True  # Fault 10: replies from another term or process are dropped.
    count_voters_once: bool = True  # Fault 11: only members' votes count, each once per term.
    # Faults 1 and 12: the commit index passes neither the end of the append nor the end of the durable log.
    commit_within_confirmed: bool = True
    # Faults 14 and 15: PySyncObj's entries for versions and members are refused.
    refuse_foreign_kinds: bool = True
    check_snapshot_chunks: bool = True  # Fault 17: the id, offset and CRC of every chunk are checked.
    answer_stale_leader: bool = True  # Fault 20: a deposed leader learns of the new term at once.
    confirm_reads: bool = True  # Fault 20: a read barrier needs a round of heartbeats.
    pre_vote: bool = True  # Fault 21: a candidate asks for pre-votes first.
    leader_stickiness: bool = True  # Fault 21: a voter that hears from a leader refuses candidates.
    joining_does_not_vote: bool = True  # Fault 26: a node with an empty disk votes only once that is safe.
    fail_jumped_waiters: bool = True  # Fault 22: a proposal stops waiting when a snapshot covers its index.


ALL = Cures()
