"""Applies each step to the real services and to the model, and compares what their readers get."""

import asyncio
import re
from collections import Counter
from contextlib import AsyncExitStack, nullcontext
from functools import partial, wraps
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, precondition, rule

import holdfast
from holdfast.errors import (
    AlreadySettledError,
    FailedPreconditionError,
    OffsetOutOfRangeError,
    SchemaError,
    StorageError,
)
from holdfast.rpc.features.compaction.job import Compaction
from holdfast.rpc.features.erasure.job import Erasing
from holdfast.rpc.features.retention.job import Retention
from holdfast.rpc.features.routes.job import Routing

from . import readers, status
from .readers import Member, event_time, from_model
from .reference import (
    COMPACTED,
    CONDITIONS,
    GROUP_LETTERS,
    LETTERS,
    ORDERS,
    PRICES,
    REVIEW_LETTERS,
    ROUTE_LETTERS,
    SOURCES,
    TARGETS,
    TOPICS,
    Group,
    LetterGroup,
    Model,
    Record,
    Route,
    Window,
    is_valid,
    judge,
    lacks_field,
)
from .system import System, logged

SMALL, LARGE, TEXT, NAN = '{"n": 1}', '{"n": 9}', '{"n": "9"}', '{"n": 9, "m": NaN}'
SCHEMA = {"properties": {"n": {"type": "integer"}}}
#: Each route's sources as the user writes them, the topics that these stand for, and its possible targets.
ROUTES = {
    "gather": ("shop.*", (*SOURCES, GROUP_LETTERS), ("ledger", "archive")),
    "replicate": (PRICES, (PRICES,), ("mirror", "mirror")),
    "alert": (GROUP_LETTERS, (GROUP_LETTERS,), ("triage", "triage")),
}
#: The groups that read dead letters, each with its definition, and the topics that this stands for.
LETTER_GROUPS = {
    "review": ({"patterns": ["s*.dead"], "dead_letter": REVIEW_LETTERS}, (GROUP_LETTERS,)),
    "by-pattern": ({"patterns": ["*.dead"]}, LETTERS),
    "by-name": ({"patterns": ["*.dead"], "topics": [REVIEW_LETTERS]}, LETTERS),
}
#: A window is given by days, or by cuts, which are counted back from the latest.
EVERYTHING = ("day", None, None)


def one_of(*choices):
    return st.sampled_from(choices)


# There are few keys, topics and groups, so that steps meet each other.
keys, sources, conditions = one_of("a", "b", "c"), one_of(*SOURCES), one_of(*CONDITIONS)
records = st.lists(
    st.tuples(keys, one_of(LARGE, SMALL, TEXT, NAN, ""), one_of(1, 2, 3)), min_size=1, max_size=4
)
groups = one_of("billing", "billing", "audit")
answers = st.fixed_dictionaries(dict.fromkeys("abc", one_of("reject", "ack", "park", "fail", "fail once")))
members = one_of("handler", "join", "receive", "http")
windows = st.one_of(
    st.just(EVERYTHING),
    st.tuples(st.just("day"), one_of(2, 1, None), one_of(3, None)),
    st.tuples(st.just("cut"), one_of(2, 1, 3, None), one_of(1, 0, None)),
)


def step(kind=rule, needs=None, **arguments):
    """Make a rule of a coroutine. After each step, the readers that always run must be up to date."""

    def decorate(action):
        @wraps(action)
        def run(self, *args, **options):
            self.passing = False
            self.system.run(action(self, *args, **options))
            self.system.run(self._check_running_readers())
            self.passing = True

        made = kind(**arguments)(run)
        return precondition(needs)(made) if needs else made

    return decorate


class Shop(RuleBasedStateMachine):
    """Has two groups on the same topics: "audit" always has a worker, and "billing" only in ``consume``."""

    def __init__(self):
        super().__init__()
        self.system, self.model = System(), Model()
        self.bus = self.system.bus
        self.passing = False
        self._events = 0
        #: Each cut, with the model's index and the virtual time at which it was taken.
        self._cuts = []
        self._expired = set()
        self._letter_groups = {}
        #: The model's index at the last deletion of each topic.
        self._deleted_at = {}
        self._worker, self._tables = AsyncExitStack(), AsyncExitStack()

    @step(
        initialize,
        ordering=one_of("none", "key", "partition"),
        where=conditions,
        route_where=conditions,
        orders=records,
        prices=records,
        answers=answers,
        redriven=one_of("a", "", "bc"),
    )
    async def start(
        self, ordering="none", where="", route_where="", orders=(), prices=(), answers=None, redriven=""
    ):
        """Create everything, and begin with some history, so that later steps have something to act on."""
        for topic in TOPICS:
            await self._create(topic)
        for group in (Group("billing", where, ordering=ordering), Group("audit", ordering=ordering)):
            self.model.groups[group.name] = group
            await self._put_group(group)
        for name in ROUTES:
            await self._set_route(name, "" if name == "alert" else route_where)
        self._auditor = Member(self.system, self.model.groups["audit"], {})
        await self._worker.enter_async_context(self._auditor.worker())
        await self._open_table()
        await self._take_cut()
        await self._publish(ORDERS, orders)
        await self._publish(PRICES, prices)
        if answers is not None:
            await self._consume("join", answers)
            await self._run_routes()
            await self._redrive(redriven)

    def teardown(self):
        """Let every reader catch up, so that the effects of the last steps are checked too."""
        try:
            if self.passing:
                self.check_status()
                self.consume("handler", {})
                self.run_routes()
                self.check_status()
                self.read_tables()
        finally:
            self.system.run(self._tables.aclose())
            self.system.run(self._worker.aclose())
            self.system.close()

    # Steps that change topics

    @step(topic=sources, records=records)
    async def publish(self, topic, records):
        await self._publish(topic, records)

    @step(
        topics=one_of(("ledger", "mirror"), SOURCES, (GROUP_LETTERS, ROUTE_LETTERS)),
        mode=one_of("enforce", "warn", None),
    )
    async def set_schema(self, topics, mode="enforce"):
        """Set or delete the schema of some topics, and check their history against it."""
        for topic in topics:
            await (self.bus.set_schema(topic, SCHEMA, mode=mode) if mode else self.bus.delete_schema(topic))
            (self.model.enforcing.add if mode == "enforce" else self.model.enforcing.discard)(topic)
            invalid = sum(not is_valid(topic, record.value) for record in self.model.stored(topic))
            with self._failing_at_gaps(topic):
                assert (await self.bus.check_schema(topic, SCHEMA)).failed == invalid, "the invalid history"

    @step(key=keys)
    async def delete_key(self, key):
        await self._publish(PRICES, [(key, "", 3)])

    @step()
    async def compact(self):
        await self._compact()

    @step(records=records)
    async def archive(self, records=()):
        """Publish some records, and move them to the archive with all earlier ones."""
        if records:
            await self._publish(ORDERS, records)
        await self.system.archive(ORDERS, "ledger", "archive")
        self.model.archive(ORDERS)

    @step(records=records)
    async def forget(self, records=()):
        """Publish and archive some records, lose the new object, and give its records up."""
        if records:
            await self._publish(ORDERS, records)
        await self.system.archive(ORDERS)
        self.model.archive(ORDERS)
        if name := self.system.newest_object(ORDERS):
            del self.system.bucket.objects[name]
            (gap,) = await self.bus.forget_archived(await self.bus.verify_archive(ORDERS))
            assert [*range(gap.start_offset, gap.end_offset)] == self.model.forget(ORDERS), "the gap"

    @step(topics=one_of(TOPICS, SOURCES, (PRICES,), (GROUP_LETTERS,)), key=keys)
    async def erase(self, topics, key):
        listed, kept = self.model.listed(*TOPICS), [each for each in TARGETS if each not in topics]
        planned = await self.bus.erase(topics, [key], keep_in=kept, dry_run=True)
        result = await self._erasing(self.bus.erase(topics, [key], keep_in=kept))
        assert result.records == self.model.erase(topics, key), "the count of an erase"
        assert set(result.other_topics) >= self.model.holders_of_copies(topics, key), "the other topics"
        assert (planned.records, planned.other_topics) == (result.records, result.other_topics), "a dry run"
        await self._after_erasure(result.topics, listed)

    @step(
        topic=one_of(ORDERS, ORDERS, ORDERS, "ledger", GROUP_LETTERS, PRICES),
        cuts=one_of((None, None), (2, None), (1, None), (None, 1), (3, 1)),
        where=conditions,
        meanwhile=st.none() | answers,
    )
    async def withdraw(self, topic=ORDERS, cuts=(None, None), where="", meanwhile=None):
        """Withdraw a window. With ``meanwhile``, a group and the routes make copies after the preview."""
        window, start, end = self._window("cut", *cuts)
        try:
            preview = await self.bus.withdraw(
                topic, start=start, end=end or "latest", where=where or None, dry_run=True
            )
        except FailedPreconditionError:
            assert topic in COMPACTED, "a withdrawal is refused"
            return
        except OffsetOutOfRangeError:
            self._check_report(True, SOURCES, window)
            return
        except StorageError:
            assert self.model.gaps(ORDERS), "a withdrawal fails without a gap"
            return
        assert topic not in COMPACTED, "a withdrawal takes a compacted topic"
        chosen = self.model.read([topic], window, where, skip_redriven=False)
        expected = Counter(record.topic for record in self.model.with_copies(chosen))
        assert +Counter(preview.by_topic) == expected, "the preview of a withdrawal"
        if meanwhile is not None:
            await self._consume("join", meanwhile)
            await self._run_routes()
        listed = self.model.listed(*TOPICS)
        with TemporaryDirectory() as folder:
            result = await self._erasing(self.bus.apply_withdrawal(preview, save=Path(folder, "saved")))
        removed = self.model.withdraw(chosen)
        assert +Counter(result.by_topic) == removed, "the counts of a withdrawal"
        await self._after_erasure(removed, listed)

    @step(topic=sources, cut=one_of(1, 2, 3, 0))
    async def expire(self, topic, cut):
        _, index, time = self._cut(cut)
        await self.bus.change_topic(topic, retention_ms=round(1000 * (self.system.clock.time() - time)))
        await self.system.run_job(Retention)
        await self.bus.change_topic(topic, retention_ms=0)
        self.model.expire(topic, index)
        if any(record.trimmed for record in self.model.log(topic)):
            self._expired.add(topic)

    @step(topic=sources, records=records)
    async def recreate(self, topic, records=()):
        await self._tables.aclose()
        await self.bus.delete_topic(topic)
        await self._create(topic)
        self.model.recreate(topic)
        self._deleted_at[topic] = self.model.index
        await self._open_table()
        await self._publish(topic, records)

    @step()
    async def restart(self):
        await self.system.restart()
        await asyncio.sleep(3)

    # Steps of groups

    @step(member=members, answers=answers, topic=sources, records=records, asks_for_replays=st.booleans())
    async def consume(self, member, answers, topic=ORDERS, records=(), asks_for_replays=False):
        """Publish some records, and let a member acknowledge, fail, reject or park all that it gets."""
        if records:
            await self._publish(topic, records)
        await self._consume(member, answers, asks_for_replays)

    @step(needs=lambda self: "parked" in self.model.groups["billing"].states.values(), discard=st.booleans())
    async def restore(self, discard):
        group = self.model.groups["billing"]
        await self.bus.restore(group.name, discard=discard)
        for record in group.waiting():
            if group.states[record] == "parked":
                if discard or (not record.removed and judge(group.where, record) == "filtered"):
                    group.put(record, "discarded")
                    group.sure_from = self.model.index
                else:
                    group.put(record, "restored")

    @step(action=one_of("retry", "dead_letter", "discard"), topic=sources, key=keys, parks=st.booleans())
    async def resolve(self, action, topic=ORDERS, key="a", parks=False):
        """Act on each stored record of a key. Only a discard takes a record that was never parked."""
        if parks:
            await self._consume("join", {key: "park"})
        group, act = self.model.groups["billing"], getattr(self.bus, f"{action}_record")
        for record in [each for each in self.model.stored(topic) if each.key == key]:
            try:
                await act(group.name, (topic, 0, record.offset))
            except AlreadySettledError, FailedPreconditionError:
                assert not self.model.resolve(group, record, action), "an action is refused"
            else:
                assert self.model.resolve(group, record, action), "an action is accepted"

    @step(name=groups, where=conditions, on_error=one_of("keep", "skip", "dead_letter"))
    async def change_filter(self, name, where, on_error="skip"):
        group = self.model.groups[name]
        if where != group.where:
            group.filter_errors = 0
        group.where, group.on_filter_error, group.sure_from = where, on_error, self.model.index
        await self._put_group(group)

    @step(name=groups, topic=sources, window=windows)
    async def seek(self, name, topic, window=EVERYTHING):
        group = self.model.groups[name]
        await self._seek(
            group, [topic], window, partial(self.bus.seek_group, name, topic, time_basis="record")
        )
        group.sure_from = self.model.index

    @step(name=groups, window=windows, where=st.just("") | conditions)
    async def start_replay(self, name, window=EVERYTHING, where=""):
        group, (window, start, end) = self.model.groups[name], self._window(*window)
        if group.replay:
            await status.check_replay(self.bus, group.replay)
            await self.bus.cancel_replay(name)
            group.replay = None
        starting = self.bus.start_replay(name, name, start=start, end=end, where=where or None)
        if await self._move(starting, SOURCES, window):
            self.model.start_replay(group, window, where)

    # Steps of routes and dead letters

    @step()
    async def run_routes(self):
        await self._run_routes()

    @step(name=one_of("gather", "replicate"), where=conditions, to=one_of(0, 1), keeps_letters=st.booleans())
    async def change_route(self, name, where, to=0, keeps_letters=True):
        await self._set_route(name, where, to, keeps_letters)

    @step(name=one_of("gather", "replicate"))
    async def delete_route(self, name):
        if self.model.routes.pop(name, None):
            await self.bus.delete_route(name)

    @step(name=one_of("gather", "replicate"), window=windows)
    async def seek_route(self, name, window=EVERYTHING):
        if route := self.model.routes.get(name):
            await self._seek(
                route, route.sources, window, partial(self.bus.seek_route, name, time_basis="record")
            )

    @step(
        name=one_of("gather", "gather", "replicate"),
        where=conditions,
        to=one_of(0, 1),
        cut=one_of(None, 1, 2),
    )
    async def repair_route(self, name, where="", to=0, cut=None):
        """Let the routes catch up, give one another condition or target, and repair it."""
        await self._run_routes()
        await self._set_route(name, where, to)
        route, (window, start, _) = self.model.routes[name], self._window("cut", cut)
        try:
            preview = await self.bus.repair_route(name, start, dry_run=True)
        except OffsetOutOfRangeError:
            self._check_report(True, route.sources, window)
        except FailedPreconditionError:
            has_lost = any(each.trimmed or each.removed == "lost" for each in self.model.log(route.to))
            assert route.to in COMPACTED or has_lost, "a repair refuses a whole target"
        else:
            assert route.to not in COMPACTED, "a repair takes a compacted target"
            copied = (await self.bus.repair_route(name, start)).copied
            assert preview.copied == copied == self.model.repair(route, window), "the count of a repair"
            await self._run_routes()

    @step(needs=lambda self: self.model.listed(*TOPICS), keys=one_of("abc", "a", "bc"))
    async def redrive(self, keys="abc"):
        await self._redrive(keys)

    @step(needs=lambda self: self.model.listed(*TOPICS), key=keys)
    async def discard(self, key):
        async for letter, topic, chosen in self._letters(key):
            assert (await self.bus.discard_dead_letters(topic, chosen)).discarded == 1
            letter.listed = False

    @step(needs=lambda self: self.model.stored(GROUP_LETTERS), keys=one_of("abc", "a", "bc"))
    async def review(self, keys="abc"):
        """Let one group reject the dead letters of some keys, and two others read all dead-letter topics."""
        for name, (options, topics) in LETTER_GROUPS.items():
            if name not in self._letter_groups:
                self._letter_groups[name] = LetterGroup(name, topics=topics, named=options.get("topics", ()))
                await self.bus.put_group(
                    name, holdfast.GroupDefinition(ordering="none", start="earliest", **options)
                )
            group, rejected = self._letter_groups[name], keys if name == "review" else ""
            member = Member(self.system, Group(name), dict.fromkeys(rejected, "reject"))
            await member.receive()
            # Records of different keys die in any order, so their offsets are not compared.
            found, expected = (
                sorted(seen._replace(offset=0) for seen in each)
                for each in (member.live, from_model(self.model.review(group, rejected)))
            )
            assert found == expected, f"the dead letters that {name} gets"
            await status.check_letter_group(self.bus, self.model, group)

    # Steps that only look

    @step(
        topic=sources,
        window=windows,
        where=st.just("") | conditions,
        skip_redriven=one_of(None, None, False, True),
    )
    async def read(self, topic, window=EVERYTHING, where="", skip_redriven=None):
        """Read one window by a replay, an export, HTTP and a merged replay."""
        window, start, end = self._window(*window)
        options = {"start": start, "end": end, "where": where or None, "skip_redriven": skip_redriven}
        ways = [(reader, topic, [topic]) for reader in (readers.replay, readers.export, readers.http)]
        for reader, asked, topics in [
            *ways,
            (readers.replay, "shop.*" if skip_redriven else SOURCES, SOURCES),
        ]:
            failed = self.model.read(topics, window, where, skip_redriven, "failed")
            fails = any(it.value and not lacks_field(it) for it in failed)
            try:
                found, reported = await reader(
                    self.system, asked, **options | ({"fails": True} if fails else {})
                )
            except OffsetOutOfRangeError:
                assert window.by == "index", "a start time is refused"
                reported = True
            except StorageError:
                assert self.model.gaps(*topics), "a replay fails without a gap"
                continue
            else:
                assert not [each for each in self.model.gaps(*topics) if each in window], "a gap is skipped"
                expected = from_model(self.model.read(topics, window, where, skip_redriven))
                assert found == expected, f"the window of {reader.__name__}"
            self._check_report(reported, topics, window)

    @step()
    async def read_tables(self):
        for topic in (*SOURCES, "mirror"):
            with self._failing_at_gaps(topic):
                async with self.bus.table(topic, payload=str) as table:
                    assert dict(table) == Model.table(self.model.stored(topic)), f"the table of {topic}"

    @step()
    async def check_status(self):
        bus, model = self.bus, self.model
        await status.check_letters(bus, model)
        for group in model.groups.values():
            await status.check_group(bus, model, group)
            if group.replay:
                await status.check_replay(bus, group.replay)
        for route in model.routes.values():
            await status.check_route(bus, model, route)
        for record in model.log(*SOURCES):
            if not (record.removed and record.topic in self._expired):
                await status.check_where(bus, model, record)

    # What the steps share

    async def _create(self, topic):
        await self.bus.create_topic(topic, partitions=1, compact_after_ms=int(topic in COMPACTED))

    async def _publish(self, topic, records):
        """Publish records as one batch, and take a cut behind them."""
        for key, value, _ in records:
            if not self.model.accepts(topic, value):
                with pytest.raises(SchemaError):
                    await self.bus.publish(topic, value, key)
        records = [record for record in records if self.model.accepts(topic, record[1])]
        async with self.bus.transaction() as transaction:
            for key, value, day in records:
                self._events += 1
                transaction.publish(topic, value, key, timestamp=event_time(day, self._events))
                self.model.append(topic, Record(self._events, key, value, day))
        await self._take_cut()

    async def _erasing(self, call):
        """Await a call while the leader carries out erasures."""
        task = asyncio.create_task(call)
        while not task.done():
            await asyncio.sleep(0.1)
            await self.system.run_job(Erasing)
        return task.result()

    async def _after_erasure(self, topics, listed):
        if listed != self.model.listed(*TOPICS):
            await self._compact()  # The counts of dead letters follow an erase at the next run of this job.
        if GROUP_LETTERS in topics:
            for group in self.model.groups.values():
                group.sure_from = self.model.index

    async def _compact(self):
        for topic in COMPACTED:
            await self.bus.compact_topic(topic)
            self.model.compact(topic)
        await self.system.run_job(Compaction)

    async def _take_cut(self):
        await self._check_running_readers()
        self._cuts.insert(0, (await self.bus.cut(), self.model.index, self.system.clock.time()))
        await asyncio.sleep(0.5)  # Retention by this time must not reach the next record.

    def _cut(self, back):
        return self._cuts[min(back, len(self._cuts) - 1)]

    def _window(self, kind, start, end=None):
        """Return a window of the model, and its start and end as the client takes them."""

        def edge(number):
            if number is None:
                return None, None
            return (event_time(number), number) if kind == "day" else self._cut(number)[:2]

        (start, low), (end, high) = edge(start), edge(end)
        return Window("day" if kind == "day" else "index", low, high), start or "earliest", end

    async def _seek(self, reader, topics, window, seek_to):
        window, start, _ = self._window(*window[:2])
        if not self.model.has_exact_position(topics, window):
            window, start = Window(), "earliest"
        if await self._move(seek_to(start), topics, window):
            self.model.seek(reader, topics, window)

    async def _move(self, call, topics, window):
        """Await a call that sets a reader's position, and tell whether the brokers accepted it."""
        try:
            with logged() as warnings:
                await call
        except OffsetOutOfRangeError:
            self._check_report(True, topics, window)
            return False
        self._check_report(readers.mentions_retention(warnings), topics, window)
        return True

    def _failing_at_gaps(self, topic):
        return pytest.raises(StorageError, match="were lost") if self.model.gaps(topic) else nullcontext()

    def _check_report(self, reported, topics, window):
        if reported:
            assert window.start is not None, "a loss is reported without a start"
            deleted = {
                name for name, at in self._deleted_at.items() if window.by == "index" and window.start <= at
            }
            assert (self._expired | deleted).intersection(topics), "a loss is reported, but nothing is lost"
        else:
            assert not self.model.lacks(topics, window), "a loss is not reported"

    async def _put_group(self, group):
        definition = holdfast.GroupDefinition(
            topics=SOURCES,
            ordering=group.ordering,
            retry=readers.RETRY,
            dead_letter=GROUP_LETTERS,
            where=group.where,
            on_filter_error=group.on_filter_error,
        )
        await self.bus.put_group(group.name, definition)

    async def _consume(self, kind, answers, asks_for_replays=False):
        group = self.model.groups["billing"]
        if group.ordering == "partition":
            # No rule says how far a filter looks behind a record that blocks its partition.
            answers = {key: answer for key, answer in answers.items() if answer != "park"}
        member = Member(self.system, group, answers)
        options = {"takes_replays": True} if asks_for_replays and kind in ("receive", "http") else {}
        await getattr(member, kind)(**options)
        await self._check_member(member, group, answers, takes_replays=kind == "handler" or bool(options))

    async def _check_member(self, member, group, answers, takes_replays):
        # A stable sort by these fields leaves just the order that the group promises.
        fields = {"partition": 1, "key": 2, "none": 3}[group.ordering]
        replay = group.replay if takes_replays else None
        for kind, reader, found in (("live", group, member.live), ("replayed", replay, member.replayed)):
            expected = from_model(self.model.deliver(group, reader, answers)) if reader else []
            for each in (found, expected):
                each.sort(key=lambda seen: seen[:fields])
            assert found == expected, f"the {kind} records of {group.name}"
            found.clear()
        if replay and not replay.waiting():
            assert (await self.bus.replay_info(group.name)).state == "done", "a replay does not end"

    async def _open_table(self):
        self._table = await self._tables.enter_async_context(self.bus.table(PRICES, payload=str))
        self._never_in_table = [record for record in self.model.log(PRICES) if record.removed]

    async def _check_running_readers(self):
        await asyncio.sleep(readers.QUIET)
        await self._check_member(self._auditor, self.model.groups["audit"], {}, takes_replays=True)
        applied = [record for record in self.model.log(PRICES) if record not in self._never_in_table]
        assert dict(self._table) == Model.table(applied), "the open table"

    async def _set_route(self, name, where, to=0, keeps_letters=True):
        asked, topics, targets = ROUTES[name]
        if name not in self.model.routes:
            self.model.routes[name] = Route(name, sources=topics)
            self.model.seek(self.model.routes[name], topics, Window())
        route = self.model.routes[name]
        route.where, route.to, route.keeps_letters = where, targets[to], keeps_letters
        letters = ROUTE_LETTERS if keeps_letters else None
        await self.bus.set_route(
            name, asked, to=route.to, where=where or None, dead_letter=letters, start="earliest"
        )

    async def _pass_obstacles(self):
        """Skip each record at which a route waits, as its reason advises. The model counts it as failed."""
        while commands := [
            found.groups()
            for route in await self.bus.routes()
            if (found := re.search(r"route skip (\S+) (\S+) (\d+) (\d+)", route.reason))
        ]:
            for name, topic, partition, offset in commands:
                assert not self.model.routes[name].keeps_letters, "a route with dead letters waits"
                await self.bus.skip_in_route(name, topic, int(partition), int(offset))
            await asyncio.sleep(1)
            await self.system.run_job(Routing)

    async def _run_routes(self):
        await self.system.run_job(Routing)
        await self._pass_obstacles()
        self.model.run_routes()
        copies, _ = await readers.replay(self.system, TARGETS)
        for topic in TARGETS:
            found = [(each.event, each.key, each.value) for each in copies if each.topic == topic]
            expected = [(each.event, each.key, each.value) for each in self.model.stored(topic)]
            # Records of different keys die in any order.
            arrange = sorted if topic == "triage" else list
            assert arrange(found) == arrange(expected), f"the copies in {topic}"

    async def _redrive(self, keys):
        async for letter, topic, chosen in self._letters(keys):
            result = await self.bus.redrive_dead_letters(topic, chosen, force=True)
            taken = self.model.redrive(letter)
            assert (result.redriven, result.refused) == (taken, not taken), "the result of a redrive"
            assert taken or result.last_error, "a refusal without a reason"

    async def _letters(self, keys):
        """Yield each listed letter with one of these keys, its topic, and a filter that selects just it."""
        for topic in (GROUP_LETTERS, ROUTE_LETTERS):
            for listed in [each async for each in self.bus.dead_letters(topic) if each.key.decode() in keys]:
                name = status.name_of_listed(listed)
                same = [each for each in self.model.listed(topic) if status.name_of(each) == name]
                assert same, f"the list of {topic}"
                yield same[0], topic, holdfast.DeadLetterFilter(partition=0, offsets=[listed.offset])
