"""States what every reader gets, on lists and dictionaries. It imports nothing of the product.

docs/understand/readers.md has the same rules in words. Every topic has one partition.
"""

import json
import math
from collections import Counter
from dataclasses import dataclass, field

ORDERS, PRICES, GROUP_LETTERS, ROUTE_LETTERS = "shop.orders", "shop.prices", "shop.dead", "routes.dead"
SOURCES = (ORDERS, PRICES)
TARGETS = ("ledger", "archive", "mirror", "triage")
REVIEW_LETTERS = "review.dead"
LETTERS = (GROUP_LETTERS, ROUTE_LETTERS, REVIEW_LETTERS)
TOPICS = (*SOURCES, *LETTERS, *TARGETS)
COMPACTED = (PRICES, "mirror")

#: Each condition of the product's language, with the same test in Python.
CONDITIONS = {
    "": lambda key, value: True,
    "json.n > 5": lambda key, value: json.loads(value)["n"] > 5,
    "double(json.n) > 0.0": lambda key, value: float(json.loads(value)["n"]) > 0,
    "key != 'a'": lambda key, value: key != "a",
    "key != 'b' && json.n > 5": lambda key, value: key != "b" and json.loads(value)["n"] > 5,
}
#: The three ways in which a record waits. A restored record was parked, and is due again.
WAITING = ("waiting", "parked", "restored")
#: A repair knows why a copy is absent if it is stored, erased or withdrawn.
INTENDED = ("", "erased", "withdrawn")


@dataclass(eq=False)
class Record:
    event: int  # All copies of a published record have its number. The tombstone of an erase has 0.
    key: str
    value: str
    day: float  # This is the event time.
    topic: str = ""
    offset: int = 0
    index: int = 0  # This is the position in the log of all topics.
    removed: str = ""  # The cause is "compacted", "erased", "withdrawn", "expired" or "lost".
    trimmed: bool = False  # Retention has passed the offset, whatever removed the record.
    original: Record | None = None  # A dead letter or a copy was made of this record.
    addressee: str = ""  # A redriven copy is for this group.
    chunk_end: int = 0  # If the record is archived, this is the index behind the last record of its chunk.

    @property
    def is_deletion(self):
        return self.topic in COMPACTED and not self.value

    @property
    def is_nested_letter(self):
        return self.topic in LETTERS and self.original.topic in LETTERS

    @property
    def first(self):
        """Return the record that a redriven copy repeats, however often it has been redriven."""
        return self.original.first if self.addressee else self

    def copy(self, addressee=""):
        return Record(self.event, self.key, self.value, self.day, original=self, addressee=addressee)


@dataclass
class Letter:
    record: Record
    owner: str
    from_replay: bool
    listed: bool = True


@dataclass(frozen=True)
class Window:
    """Selects the records whose ``day`` or ``index`` lies from ``start`` up to ``end``."""

    by: str = "index"
    start: float | None = None
    end: float | None = None

    def __contains__(self, record):
        place = getattr(record, self.by)
        return (self.start is None or place >= self.start) and (self.end is None or place < self.end)


def judge(where, record):
    """Return "match", "filtered" or "failed"; for a deletion whose value would be needed, "unknown"."""
    try:
        return "match" if CONDITIONS[where](record.key, record.value) else "filtered"
    except ValueError, KeyError, TypeError:
        return "unknown" if record.is_deletion else "failed"


def lacks_field(record):
    """Tell whether the only field that conditions read is missing or null."""
    try:
        return json.loads(record.value).get("n") is None
    except ValueError, AttributeError:
        return False


@dataclass
class Reader:
    """Gives each record one state: handled, filtered, failed, dead, discarded, missed, or one of WAITING."""

    name: str
    where: str = ""
    states: dict = field(default_factory=dict)
    #: How often a record has entered each state. After a seek, a record counts again.
    counts: Counter = field(default_factory=Counter)
    #: Redriven copies that this reader skips, because it reads the records that they were made of.
    superseded: set = field(default_factory=set)

    def waiting(self):
        return [record for record, state in self.states.items() if state in WAITING]

    def put(self, record, state):
        self.states[record] = state
        self.counts[state] += 1

    def pass_gap(self, record):
        """Count a lost record as missed, unless the reader would have skipped it anyway."""
        self.counts["needed"] += not record.addressee
        self.put(record, "missed")

    def skips(self, record):
        return record.removed or record.addressee not in ("", self.name) or record in self.superseded


@dataclass
class Group(Reader):
    ordering: str = "none"
    on_filter_error: str = "keep"
    filter_errors: int = 0
    replay: Reader | None = None
    #: From this index on, no seek, discard or new filter can make the brokers unsure about a record.
    sure_from: int = 0


@dataclass
class LetterGroup(Reader):
    """Reads dead-letter topics: those in ``named`` by their names, and the others through a pattern."""

    topics: tuple = ()
    named: tuple = ()


@dataclass
class Route(Reader):
    sources: tuple = ()
    to: str = ""
    keeps_letters: bool = True

    def verdict(self, record):
        """Return "match", "filtered" or "failed" for a record that the route does not skip."""
        repeats_event = record.topic == GROUP_LETTERS and record.original.topic in self.sources
        if repeats_event or not record.event:
            return "filtered"
        verdict = judge(self.where, record)
        if verdict == "unknown":
            return "match" if self.to in COMPACTED else "filtered"
        return verdict


def is_valid(topic, value):
    """Tell whether a value is a deletion, or strict JSON whose field "n" is an integer."""
    if not value:
        return topic in COMPACTED
    return "NaN" not in value and isinstance(json.loads(value)["n"], int)


class Model:
    def __init__(self):
        self.topics = {name: [] for name in TOPICS}
        self.groups, self.routes, self.letters = {}, {}, []
        self.index = 0
        #: The topics, the key and the index of each erase.
        self.erasures = []
        #: The topics that enforce the schema of ``is_valid``.
        self.enforcing = set()

    # Topics

    def accepts(self, topic, value):
        return topic not in self.enforcing or is_valid(topic, value)

    def append(self, topic, record):
        record.topic, record.offset, record.index = topic, len(self.topics[topic]), self.index
        self.topics[topic].append(record)
        self.index += 1
        routes = [route for route in self.routes.values() if topic in route.sources]
        for reader in [*routes, *(self.groups.values() if topic in SOURCES else ())]:
            reader.states[record] = "waiting"
        return record

    def log(self, *topics):
        """Return the records of some topics in the order of the log, with those that were removed."""
        return sorted((each for topic in topics for each in self.topics[topic]), key=lambda each: each.index)

    def stored(self, *topics):
        return [record for record in self.log(*topics) if not record.removed]

    def compact(self, topic):
        latest = {record.key: record.offset for record in self.stored(topic) if not record.addressee}
        for record in self.stored(topic):
            if record.offset < latest.get(record.key, 0):
                record.removed = "compacted"

    def erase(self, topics, key):
        """Remove a key from some topics and their dead letters, and return the number of removed records."""
        self.erasures.append((topics, key, self.index))
        # The tombstone of an earlier erase stays, because an open table may still need it.
        found = [each for each in self.stored(*topics) if each.key == key and each.event]

        def is_covered(letter):
            earlier = letter.original
            if earlier.topic in topics:
                return True
            # A letter of a letter is judged by that letter, and goes if that one was removed.
            is_followed = earlier.topic == GROUP_LETTERS and set(topics) & set(SOURCES)
            return is_followed and (earlier.removed or is_covered(earlier))

        letters = [each for each in self.stored(*LETTERS) if each.key == key and each.topic not in topics]
        found += filter(is_covered, letters)
        for record in found:
            record.removed = "erased"
        for topic in COMPACTED:
            if any(record.topic == topic for record in found):
                self.append(topic, Record(0, key, "", math.inf))
        return len(found)

    def with_copies(self, records):
        """Return these records and their stored copies, also those of copies, outside compacted topics."""
        found = list(records)
        for record in self.stored(*TOPICS):
            if record.original in found and record not in found and record.topic not in COMPACTED:
                found.append(record)
        return found

    def withdraw(self, records):
        """Remove these records and their copies, and return the number of removed records by topic."""
        found = self.with_copies(records)
        for record in found:
            record.removed = "withdrawn"
        return Counter(record.topic for record in found)

    def holders_of_copies(self, topics, key):
        """Return the other topics that hold copies of a key's records in these topics."""
        ours = set(self.log(*topics))
        for record in self.log(*TOPICS):
            if record.original in ours:
                ours.add(record)
        return {record.topic for record in ours if not record.removed and record.key == key} - set(topics)

    def archive(self, topic):
        """Put a topic's local records into one chunk. The only effect is that they expire together."""
        for record in self.topics[topic]:
            if not (record.chunk_end or record.trimmed):
                record.chunk_end = self.topics[topic][-1].index + 1

    def forget(self, topic):
        """Give up a topic's newest chunk, and return its offsets."""
        chunk = [each for each in self.topics[topic] if each.chunk_end == self.topics[topic][-1].chunk_end]
        for reader in (*self.groups.values(), *self.routes.values()):
            # The brokers may count the gap before the model's reader comes to it.
            reader.counts["gaps"] += sum(record in chunk for record in reader.waiting())
        for record in chunk:
            record.removed = "lost"
        return [record.offset for record in chunk]

    def gaps(self, *topics):
        return [record for record in self.log(*topics) if record.removed == "lost" and not record.trimmed]

    def expire(self, topic, before):
        replays = [group.replay for group in self.groups.values() if group.replay]
        for record in self.log(topic):
            if record.index < before and record.chunk_end <= before:
                for reader in (*self.groups.values(), *self.routes.values(), *replays):
                    if reader.states.get(record) in WAITING:
                        # The brokers count offsets, so they may count a record that nobody needed.
                        reader.counts["needed"] += not reader.skips(record)
                        reader.put(record, "missed")
                record.removed, record.trimmed = record.removed or "expired", True

    def recreate(self, topic):
        self.expire(topic, math.inf)
        self.topics[topic] = []
        self.enforcing.discard(topic)

    # Readers without a position

    def read(self, topics, window, where, skip_redriven, verdict="match"):
        found = [each for each in self.stored(*topics) if each in window and judge(where, each) == verdict]
        if skip_redriven is None:
            return [each for each in found if not each.addressee or each.first.removed]
        return [each for each in found if not (skip_redriven and each.addressee)]

    def lacks(self, topics, window):
        """Tell whether retention has removed a record that a window asks for."""
        expired = [each for each in self.log(*topics) if each.removed == "expired"]
        return window.start is not None and any(each in window for each in expired)

    @staticmethod
    def table(records):
        latest = {record.key: record.value for record in records if not record.addressee}
        return {key: value for key, value in latest.items() if value}

    # Groups and named replays

    def seek(self, reader, topics, window):
        """Move a group or a route to the first record of a window."""
        for topic in topics:
            log, first = self.log(topic), self.position(topic, window)
            for record in log[:first]:
                if reader.states.get(record, "waiting") in WAITING:
                    reader.put(record, "discarded")
            reader.counts["gaps"] += sum(bool(record.removed) for record in log)
            reader.states.update(dict.fromkeys(log[first:], "waiting"))
            reader.superseded -= set(log)
            reader.superseded |= {each for each in log if each.addressee and each.original in log[first:]}

    def position(self, topic, window):
        log = self.log(topic)
        first = next((each.offset for each in log if each in window), len(log))
        return max(first, sum(record.trimmed for record in log))

    def has_exact_position(self, topics, window):
        """Tell whether the rules fix a position. They may not for a time whose first record was removed."""
        if window.by == "index" or window.start is None:
            return True
        firsts = [each for topic in topics for each in self.log(topic)[self.position(topic, window) :][:1]]
        return all(each in window and not each.removed for each in firsts)

    def start_replay(self, group, window, where):
        inside = [record for record in self.stored(*SOURCES) if record in window]
        settled = [record for record in inside if group.states[record] not in WAITING]
        group.replay = Reader(group.name, where, dict.fromkeys(settled, "waiting"))
        covered = [record for record in self.log(*SOURCES) if record in window and not record.trimmed]
        group.replay.superseded = {record for record in settled if record.original in covered}
        group.replay.counts["unsettled"] = len(inside) - len(settled)

    def deliver(self, group, reader, answers):
        """Return what a group or its replay delivers to a member that gives an answer for each key."""
        delivered, blocked = [], set()
        for record in reader.waiting():
            state, answer = reader.states[record], answers.get(record.key, "ack")
            if record.removed == "lost":
                reader.pass_gap(record)
            elif record.removed:
                reader.put(record, "filtered")
            elif state == "waiting" and not self._passes(group, reader, record):
                continue
            elif state != "parked" and (record.topic, record.key) not in blocked:
                delivered += [record] * (2 if answer in ("fail", "fail once") else 1)
                self._settle(group, reader, record, answer)
            if reader.states[record] == "parked" and group.ordering == "key":
                blocked.add((record.topic, record.key))
        return delivered

    def resolve(self, group, record, action):
        """Retry, dead-letter or discard one record, and tell whether that is possible."""
        possible = WAITING if action == "discard" else ("parked", "restored")
        if group.states[record] not in possible or (action == "dead_letter" and not record.event):
            return False
        if action == "retry":
            group.put(record, "restored")
        elif action == "discard":
            group.put(record, "discarded")
            group.sure_from = self.index
        else:
            self._give_up(group, record, GROUP_LETTERS)
        return True

    def _passes(self, group, reader, record):
        """Tell whether a record is to be delivered, and settle it otherwise."""
        verdict = "filtered" if reader.skips(record) else judge(group.where, record)
        if verdict == "failed":
            group.filter_errors += reader is group
            is_kept = group.on_filter_error == "keep" and not lacks_field(record)
            if is_kept or group.on_filter_error == "dead_letter":
                self._give_up(reader, record, GROUP_LETTERS, from_replay=reader is not group)
                return False
        elif verdict != "filtered":
            verdict = judge(reader.where, record)
            if verdict == "failed" and group.on_filter_error != "skip" and not lacks_field(record):
                self._give_up(reader, record, GROUP_LETTERS, from_replay=True)
                return False
        if verdict in ("filtered", "failed"):
            reader.put(record, verdict)
        return verdict in ("match", "unknown")

    def _settle(self, group, reader, record, answer):
        unasked = "unknown" in (judge(group.where, record), judge(reader.where, record))
        if answer in ("ack", "fail once"):
            reader.put(record, "handled")
        elif answer == "park":
            reader.put(record, "parked")
        elif not record.event or (answer == "reject" and unasked):
            reader.put(record, "discarded")
        else:
            self._give_up(reader, record, GROUP_LETTERS, from_replay=reader is not group)

    # Routes and dead letters

    def run_routes(self):
        for route in self.routes.values():
            for record in sorted(route.waiting(), key=lambda each: each.index):
                verdict = "filtered" if route.skips(record) else route.verdict(record)
                if verdict == "match" and not self.accepts(route.to, record.value):
                    verdict = "failed"
                if record.removed == "lost":
                    route.pass_gap(record)
                elif verdict == "match":
                    self._copy(route, record)
                elif verdict == "failed" and route.keeps_letters:
                    self._give_up(route, record, ROUTE_LETTERS)
                else:
                    route.put(record, verdict)

    def lacking(self, route, window):
        """Return what a repair copies: passed, matching, and neither copied, listed nor erased."""
        letters = [letter.record for letter in self.listed(*LETTERS) if letter.owner == route.name]
        accounted = [each.original for each in (*self.stored(route.to), *letters)]
        return [
            record
            for record in self.stored(*route.sources)
            if record in window
            and route.states[record] != "waiting"
            and not route.skips(record)
            and route.verdict(record) == "match"
            and self.accepts(route.to, record.value)
            and record not in accounted
            and not any(
                route.to in of and record.key == key and record.index < at for of, key, at in self.erasures
            )
        ]

    def repair(self, route, window):
        """Repair a route, and return the number of copies."""
        lacking = self.lacking(route, window)
        vanished = [each.original for each in self.log(route.to) if each.removed not in INTENDED]
        assert not set(lacking) & set(vanished), "a repair does not refuse, although copies have vanished"
        for record in lacking:
            self._copy(route, record)
        return len(lacking)

    def review(self, group, rejected=""):
        """Return what a group of dead letters delivers to a member that rejects some keys."""
        delivered = []
        for record in self.stored(*group.topics):
            if record in group.states:
                continue
            if record.is_nested_letter and record.topic not in group.named:
                group.put(record, "filtered")
                continue
            delivered.append(record)
            group.put(record, "dead" if record.key in rejected else "handled")
            if record.key in rejected:
                self.append(REVIEW_LETTERS, record.copy())
        return delivered

    def listed(self, *topics):
        stored = self.stored(*topics)
        return [letter for letter in self.letters if letter.listed and letter.record in stored]

    def redrive(self, letter):
        """Redrive a letter by force, and tell whether its owner takes it."""
        record = letter.record.original
        group, route = self.groups.get(letter.owner), self.routes.get(letter.owner)
        if group and judge(group.where, record) in ("match", "unknown"):
            self.append(record.topic, record.copy(addressee=group.name))
        elif route and route.verdict(record) == "match" and self.accepts(route.to, record.value):
            state = route.states.get(record)
            self._copy(route, record)
            if state == "waiting":  # The route was moved back, and will come to the record again.
                route.states[record] = state
        else:
            return False
        letter.listed = False
        return True

    def _copy(self, route, record):
        route.put(record, "handled")
        self.append(route.to, record.copy())

    def _give_up(self, reader, record, topic, *, from_replay=False):
        reader.put(record, "dead")
        self.letters.append(Letter(self.append(topic, record.copy()), reader.name, from_replay))
