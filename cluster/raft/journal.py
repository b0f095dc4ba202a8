"""Implements PySyncObj's journal on top of the store.

Entries live in the store; in memory are the terms of the live log (as ranges)
and a bounded cache of the newest commands, so that followers that keep up are
fed without reading back. The first position is the base: the entry before the
live log, known by index and term only (what was there is applied and, where a
partition still needs its payload, kept as a row below the base).

Nothing here makes anything durable: the engine does, once per turn, and then calls
``on_flush``.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections import deque
from collections.abc import Iterator
from contextlib import suppress
from typing import overload

from holdfast.cluster.commands import entry_time_us
from holdfast.cluster.configuration import Configuration
from holdfast.cluster.levels import FIRST, mark_store
from holdfast.cluster.raft.messages import COMMAND, CONFIGURATION, NO_OP, STOCK_NO_OP, Command, Entry
from holdfast.common.feature_levels import LEADERSHIPS
from holdfast.errors import InternalError, StorageError
from holdfast.storage import configuration, leaderships
from holdfast.storage import journal as rows
from holdfast.storage.configuration import StoredConfiguration
from holdfast.storage.damage import START_OVER, DamagedRowError, inconsistent
from holdfast.storage.leaderships import Leadership
from holdfast.storage.port import Reader, Store, Table

_BASE = Command(NO_OP, b"")
_SAMPLE_BYTES = 1 << 20
#: Small commands take several times their size in memory, so the cache limits their number too.
_CACHE_ENTRIES = 16_384


class LazySlice:
    """Holds a range of log entries that are read only on access, so that slicing the log is cheap."""

    __slots__ = ("_count", "_first", "_journal")

    def __init__(self, journal: StoreJournal, first: int, count: int) -> None:
        self._journal = journal
        self._first = first
        self._count = count

    def __len__(self) -> int:
        return self._count

    @overload
    def __getitem__(self, item: int) -> Entry: ...
    @overload
    def __getitem__(self, item: slice) -> LazySlice: ...
    def __getitem__(self, item: int | slice) -> Entry | LazySlice:
        if isinstance(item, slice):
            start, stop, step = item.indices(self._count)
            if step != 1:
                raise InternalError("a log slice has step 1")
            return LazySlice(self._journal, self._first + start, max(0, stop - start))
        if item < 0:
            item += self._count
        if not 0 <= item < self._count:
            raise IndexError(item)
        return self._journal.place(self._first + item)

    def __iter__(self) -> Iterator[Entry]:
        for index in range(self._first, self._first + self._count):
            yield self._journal.place(index)


class StoreJournal:
    """Presents the stored log to PySyncObj (``add``, slices, term, commit) and to the adapter."""

    def __init__(self, store: Store, cache_bytes: int) -> None:
        self._store = store
        self._cache_limit = cache_bytes
        #: The name of the data directory, once the node has read or generated it.
        self.directory: bytes | None = None
        #: This random id changes when the process restarts. With a term, it identifies one leader's tenure.
        self.boot_id = 0
        self._history = b""
        self.reload()

    def reload(self) -> None:
        """Read everything anew from the store: at start, and after a snapshot was installed."""
        with self._store.read() as reader:
            meta = rows.read_meta(reader)
            self.base_index = meta.base_index
            self.last_index = max(meta.last_index, meta.base_index)
            self._starts = [meta.base_index]
            self._terms = [meta.base_term]
            runs = rows.read_term_runs(reader)
            if runs is None:
                self._search_terms(reader)
            else:
                self._take_terms(reader, runs)
            self._notes = configuration.read_notes(reader)
            self._stamp = self._stored_stamp = rows.read_stamp(reader)
        self._take_configuration()
        self._current_term = self.durable_term = meta.term
        self._voted_for = meta.voted_for
        self.applied_index = meta.applied_index
        # Applied entries are committed. The commit index must not pass the end of the log (fault 12).
        self._commit = min(max(meta.commit_index, meta.applied_index), self.last_index)
        self._stored_commit = meta.commit_index
        #: The applied index as written to the store, including the open transaction.
        self.stored_applied = meta.applied_index
        self.durable_index = self.last_index
        self._cache: dict[int, Command] = {}
        self._cache_bytes = 0
        self._cache_low = self.last_index + 1
        self.last_term = self._terms[-1]
        self._last = (_BASE, self.last_index, self.last_term)
        # About once per MiB, the journal notes an entry's index together with the value of ``appended_bytes``
        # at that entry.
        self._samples: deque[tuple[int, int]] = deque()
        #: Bytes of the commands that were appended since the journal was loaded.
        self.appended_bytes = 0
        #: True if the open transaction must become durable before acks and votes are sent.
        self.needs_commit = False
        #: True if the next flush must be an LMDB commit, not only a write-ahead record.
        self.commit_owed = False

    def _take_configuration(self) -> None:
        """Decode the newest configuration of the log."""
        #: This is None below feature level 2, where the settings name the members.
        self.configuration: Configuration | None = None
        self.configuration_index = 0
        if self._notes:
            self.configuration = Configuration.decode(self._notes[-1].content)
            self.configuration_index = self._notes[-1].index

    def configurations(self) -> Iterator[Configuration]:
        """Yield the last applied configuration and all newer ones."""
        return (Configuration.decode(note.content) for note in self._notes)

    @property
    def history(self) -> bytes:
        """Return the id of this log's history; empty until a committed configuration names this directory.

        An uncommitted configuration does not count: two leaders may each have chosen an id, and the entry of
        one of them will be truncated. Nor does one that lacks this directory: a recovered log begins with
        configurations of the previous history. Once known, the id changes only by ``continue_in``.
        """
        if not self._history:
            for note in self._notes:
                found = Configuration.decode(note.content)
                if note.index <= self._commit and any(m.directory == self.directory for m in found.members):
                    self._history = found.history
        return self._history

    def continue_in(self, history: bytes) -> None:
        """Adopt the history id of a promoted standby, whose log continues this log."""
        self._history = history

    @property
    def _names_leaderships(self) -> bool:
        return self.configuration is not None and self.configuration.level >= LEADERSHIPS.level

    def leaderships(self) -> list[Leadership]:
        """Return the newest leaderships of the whole log, applied or not; none if they are not known."""
        if not self._names_leaderships:
            return []
        try:
            if self._store.writer().get(Table.META, rows.DAMAGE_KEY) is not None:
                return []  # Report no leaderships, because the damage may have hidden some.
            found = leaderships.read(self._store.writer())
            for start, term in zip(self._starts, self._terms, strict=True):
                if start > self.applied_index and (first := self.command(start)).kind == NO_OP and first.data:
                    found.append(leaderships.begun_by(start, term, first.data))
        except DamagedRowError:
            return []  # Peers would take an incomplete list for a log that has forked.
        return found

    def _note_configurations(self, notes: list[StoredConfiguration]) -> None:
        """Store the configuration notes and the level's format in the same transaction as the entry."""
        self._notes = notes
        self._take_configuration()
        writer = self._store.writer()
        configuration.write_notes(writer, notes)
        mark_store(writer, self.configuration.level if self.configuration else FIRST)
        # Force an LMDB commit, so that an older release need not read the write-ahead log to see the format.
        self.commit_owed = True

    def _take_terms(self, reader: Reader, runs: list[tuple[int, int]]) -> None:
        """Load the terms from the stored runs, which stay valid even if log rows are damaged."""
        for start, term in runs:
            if start > self.base_index:
                self._starts.append(start)
                self._terms.append(term)
        if self.last_index == self.base_index:
            last_term: int | None = self._terms[0]
        else:
            try:
                last_term = rows.expect(reader, self.last_index).term
            except DamagedRowError:
                last_term = self._terms[-1]
        if last_term != self._terms[-1] or self._starts[-1] > self.last_index:
            raise StorageError(f"the log ends at {self.last_index} in another term than noted; {START_OVER}")

    def _search_terms(self, reader: Reader) -> None:
        """Find the terms by reading log rows, for a store that has no stored runs of terms.

        Raises:
            DamagedRowError: a row that the search needs is damaged, and its term cannot be guessed.
        """
        index = self.base_index + 1
        while index <= self.last_index:
            term = rows.expect(reader, index).term
            if term != self._terms[-1]:
                self._starts.append(index)
                self._terms.append(term)
            # Terms never decrease along the log, so bisection finds the end of each term. The broker then
            # need not read the whole log when it starts.
            low, high = index, self.last_index
            while low < high:
                middle = (low + high + 1) // 2
                if rows.expect(reader, middle).term == term:
                    low = middle
                else:
                    high = middle - 1
            index = low + 1

    def _note_terms(self) -> None:
        rows.set_term_runs(self._store.writer(), zip(self._starts[1:], self._terms[1:], strict=True))

    # -- as PySyncObj sees it ---------------------------------------------------

    def add(self, command: Command | bytes, index: int, term: int) -> None:
        """Append one entry to the open transaction."""
        if isinstance(command, bytes):
            if command != STOCK_NO_OP:
                raise InternalError("PySyncObj appended a command of its own")
            command = Command(NO_OP, self.boot_id.to_bytes(8, "big") if self._names_leaderships else b"")
        if index != self.last_index + 1 or term < self.last_term:
            raise InternalError(
                f"entry {index} of term {term} does not follow {self.last_index} of term {self.last_term}"
            )
        kind, data = command
        rows.append(self._store.writer(), index, term, kind, data)
        if term != self.last_term:
            self._starts.append(index)
            self._terms.append(term)
            self.last_term = term
            self._note_terms()
        self.last_index = index
        self._last = (_BASE, index, term)
        self.needs_commit = True
        if kind == CONFIGURATION:
            self._note_configurations([*self._notes, StoredConfiguration(index, data)])
        self._remember(index, command)
        self.appended_bytes += len(data)
        if not self._samples or self.appended_bytes - self._samples[-1][1] >= _SAMPLE_BYTES:
            self._samples.append((index, self.appended_bytes))

    def __len__(self) -> int:
        return self.last_index - self.base_index + 1

    @overload
    def __getitem__(self, item: int) -> Entry: ...
    @overload
    def __getitem__(self, item: slice) -> LazySlice: ...
    def __getitem__(self, item: int | slice) -> Entry | LazySlice:
        if isinstance(item, slice):
            start, stop, step = item.indices(len(self))
            if step != 1:
                raise InternalError("a log slice has step 1")
            return LazySlice(self, self.base_index + start, max(0, stop - start))
        if item == -1:
            # PySyncObj asks for the last entry many times a tick, and only
            # ever looks at its index and term.
            return self._last
        if item == 0:
            return (_BASE, self.base_index, self._terms[0])
        if item < 0:
            item += len(self)
        if not 0 <= item < len(self):
            raise IndexError(item)
        return self.entry(self.base_index + item)

    def deleteEntriesFrom(self, position: int) -> None:
        """Drop entries from a position (0 is the base) to the end."""
        index = self.base_index + position
        if index <= self._commit or index <= self.base_index:
            raise InternalError(
                f"the log was to be truncated from {index}, and is committed up to {self._commit}"
            )
        if index > self.last_index:
            return
        rows.truncate_from(self._store.writer(), index)
        self.needs_commit = True
        for gone in range(max(index, self._cache_low), self.last_index + 1):
            command = self._cache.pop(gone, None)
            if command is not None:
                self._cache_bytes -= len(command.data)
        self.last_index = index - 1
        self._cache_low = min(self._cache_low, index)
        self.durable_index = min(self.durable_index, self.last_index)
        while self._samples and self._samples[-1][0] >= index:
            self._samples.pop()
        keep = bisect_left(self._starts, index)
        if keep < len(self._starts):
            del self._starts[keep:]
            del self._terms[keep:]
            self._note_terms()
        self.last_term = self._terms[-1]
        self._last = (_BASE, self.last_index, self.last_term)
        if self.configuration_index >= index:
            self._note_configurations([note for note in self._notes if note.index < index])

    def deleteEntriesTo(self, position: int) -> None:
        raise InternalError("the log is trimmed by trim()")

    def clear(self) -> None:
        raise InternalError("the log is replaced by a snapshot, never cleared")

    def setRaftCommitIndex(self, index: int) -> None:
        """Set the commit index in memory. The next flush stores it."""
        self._commit = index

    def getRaftCommitIndex(self) -> int:
        return self._commit

    def setCurrentTerm(self, term: int, voted_for: str | None) -> None:
        """Write the term and vote to the open transaction. Frames that depend on them await the flush."""
        if term == self._current_term and voted_for == self._voted_for:
            return
        rows.set_term_and_vote(self._store.writer(), term, voted_for)
        self._current_term = term
        self._voted_for = voted_for
        self.needs_commit = True

    def getCurrentTerm(self) -> int:
        return self._current_term

    def getVotedForNodeId(self) -> str | None:
        return self._voted_for

    def onOneSecondTimer(self) -> None:
        return

    def _destroy(self) -> None:
        return

    # -- as the adapter sees it ----------------------------------------------------

    def term(self, index: int) -> int | None:
        """Return the term of an entry from the base to the end of the log, or else None."""
        if index >= self._starts[-1]:
            return self.last_term if index <= self.last_index else None
        if index < self.base_index:
            return None
        return self._terms[bisect_right(self._starts, index) - 1]

    def term_start(self, index: int) -> int:
        """Return the first index of the run of equal terms that ``index`` is in."""
        return self._starts[bisect_right(self._starts, index) - 1]

    def entry(self, index: int) -> Entry:
        """Return an entry of the live log. The base is returned without its command."""
        term = self.term(index)
        if term is None:
            raise IndexError(index)
        if index == self.base_index:
            return (_BASE, index, term)
        return (self.command(index), index, term)

    def place(self, index: int) -> Entry:
        """Return an entry, with an empty command unless it is recent: PySyncObj needs only index and term."""
        return self._cache.get(index, _BASE), index, self.term(index) or 0

    def holds(self, index: int) -> bool:
        """Tell whether an entry is among the newest, which need not be read from the store."""
        return index in self._cache

    def command(self, index: int) -> Command:
        """Return the entry's content.

        Raises:
            DamagedRowError: its row is damaged, or missing.
        """
        command = self._cache.get(index)
        if command is None:
            row = rows.expect(self._store.writer(), index)
            command = Command(row.kind, row.command)
        return command

    def batch(self, first: int, last: int, max_entries: int, max_bytes: int) -> list[Entry]:
        """List the entries from ``first`` to ``last`` that fit the bounds and are cached, but at least one.

        Raises:
            DamagedRowError: the first entry is damaged. A later damaged entry only ends the list.
        """
        found: list[Entry] = []
        size = 0
        for index in range(first, min(last, self.last_index, first + max_entries - 1) + 1):
            if found and not (
                index in self._cache or self._store.writer().is_cached(Table.JOURNAL, rows.row_key(index))
            ):
                break
            try:
                command = self.command(index)
            except DamagedRowError:
                if found:
                    break
                raise
            size += len(command.data) + 32
            if found and size > max_bytes:
                break
            term = self.term(index)
            if term is None:
                raise IndexError(index)
            found.append((command, index, term))
        return found

    def last_commands(self, count: int) -> Iterator[Command]:
        """Yield the readable commands among the last ``count`` entries, newest first."""
        for index in range(self.last_index, max(self.base_index, self.last_index - count), -1):
            try:
                command = self.command(index)
            except DamagedRowError:
                continue  # The code that needs this entry will request its repair.
            if command.kind == COMMAND:
                yield command

    def last_stamp_us(self) -> int:
        """Return the time of the newest command, even if it was trimmed; 0 if none is known."""
        for command in self.last_commands(self.last_index - self._stamp.index):
            # Skip an entry without a readable timestamp. The state machine reports the error for that entry.
            with suppress(StorageError):
                return entry_time_us(command.data)
        return self._stamp.time_us

    def verified(self, index: int) -> Entry | None:
        """Read and check the entry at ``index``, even below the base. Return None if it is not stored.

        Raises:
            DamagedRowError: the row is damaged.
        """
        row = rows.read(self._store.writer(), index)
        return None if row is None else (Command(row.kind, row.command), index, row.term)

    def repair(self, index: int, term: int, command: Command) -> None:
        """Write back a row that was damaged, in the open transaction."""
        rows.rewrite(self._store.writer(), rows.JournalRow(index, term, command.kind, command.data))
        self.needs_commit = True

    def index_behind(self, size: int) -> int:
        """Estimate the index at which the log's last ``size`` bytes begin; the base if unknown."""
        # Only entries appended since the journal was loaded are counted, so older entries are trimmed first.
        wanted = self.appended_bytes - size
        if wanted <= 0:
            return self.base_index
        samples = self._samples
        at = bisect_right(samples, wanted, key=lambda sample: sample[1])
        return samples[at - 1][0] if at else self.base_index

    def configuration_applied(self, index: int) -> StoredConfiguration:
        """Return the configuration at ``index``, which is being applied, and drop older notes."""
        kept = [note for note in self._notes if note.index >= index]
        if not kept or kept[0].index != index:
            raise inconsistent(f"the configuration of entry {index} was not recorded")
        if len(kept) < len(self._notes):
            self._notes = kept
            configuration.write_notes(self._store.writer(), kept)
        return kept[0]

    def set_applied(self, index: int) -> None:
        """Note that the open transaction holds the effects of the entries up to ``index``."""
        self.applied_index = index

    def keep_stamp(self, entry: bytes) -> int:
        """Keep and return the time of the newest applied command; it is stored with the applied index."""
        # Ignore an entry without a readable timestamp. The state machine reports the error for that entry.
        with suppress(StorageError):
            self._stamp = rows.Stamp(self.applied_index, entry_time_us(entry))
        return self._stamp.time_us

    def before_show(self) -> None:
        """Write the applied index and its time to the transaction that readers are about to see."""
        if self._stored_stamp is not self._stamp:
            rows.set_stamp(self._store.writer(), self._stamp)
            self._stored_stamp = self._stamp
        if self.stored_applied != self.applied_index:
            rows.set_applied(self._store.writer(), self.applied_index)
            self.stored_applied = self.applied_index

    def before_flush(self) -> None:
        """Add the indexes to the transaction that is about to be durable."""
        self.before_show()
        if self._stored_commit != self._commit:
            rows.set_commit(self._store.writer(), self._commit)
            self._stored_commit = self._commit

    def flush_commit_index(self) -> None:
        """Ask for a flush if the stored commit index is out of date."""
        if self._stored_commit != self._commit:
            self.before_flush()
            self.needs_commit = True

    def on_flush(self) -> None:
        """Note that the open transaction has become durable."""
        self.durable_index = self.last_index
        self.durable_term = self._current_term
        self.needs_commit = False
        self.commit_owed = False

    def trim(self, to_index: int, limit: int) -> int:
        """Move the base to ``to_index``, sweep up to ``limit`` rows below it, and return their number."""
        if not self.base_index <= to_index <= min(self.stored_applied, self.durable_index):
            raise InternalError(f"the log cannot be trimmed to {to_index}")
        term = self.term(to_index)
        if term is None:
            raise IndexError(to_index)
        visited = rows.trim_to(self._store.writer(), to_index, term, limit)
        if to_index > self.base_index:
            for gone in range(max(self.base_index + 1, self._cache_low), to_index + 1):
                command = self._cache.pop(gone, None)
                if command is not None:
                    self._cache_bytes -= len(command.data)
            self._cache_low = max(self._cache_low, to_index + 1)
            keep = bisect_right(self._starts, to_index) - 1
            del self._starts[:keep]
            del self._terms[:keep]
            self._starts[0] = to_index
            self.base_index = to_index
            while len(self._samples) > 1 and self._samples[1][0] <= to_index:
                self._samples.popleft()
        return visited

    def _remember(self, index: int, command: Command) -> None:
        self._cache[index] = command
        self._cache_bytes += len(command.data)
        while self._cache_low < index and (
            self._cache_bytes > self._cache_limit or len(self._cache) > _CACHE_ENTRIES
        ):
            old = self._cache.pop(self._cache_low, None)
            if old is not None:
                self._cache_bytes -= len(old.data)
            self._cache_low += 1
