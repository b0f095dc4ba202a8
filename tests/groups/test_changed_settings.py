"""Each setting that ``group update`` can change takes effect while the group's members keep running."""

import asyncio
from contextlib import suppress
from dataclasses import replace

import pytest

from holdfast import GroupDefinition, Record, RejectRecord, Retry, subscriber
from holdfast.settings.groups import GROUP_SETTINGS
from holdfast.testing import TestBus
from tests.support.waiting import eventually, eventually_sync

SCENES = {}
#: These settings only say where a group begins, so a running member has nothing to follow.
ONLY_AT_THE_START = {"start", "time_basis"}


class Group:
    """Runs one member of a group, which treats each record as its value says, and notes when it came."""

    def __init__(self, client, test):
        self.client, self.test, self.times, self._loop_task = client, test, [], None

    async def start(self, way, **settings):
        for topic in ("t", "u.a", "dead"):
            await self.client.create_topic(topic, partitions=1)
        await self.client.create_group("g", GroupDefinition(topics="t", ordering="none", **settings))
        if way == "join":
            self._loop_task = asyncio.create_task(self._loop())
            await eventually(self._has_member, interval=0.001)
        else:
            self.test.include(subscriber("t", group="g", ordering="none", concurrency=4)(self._handle))
        await self.test.advance(1)

    async def close(self):
        if self._loop_task is not None:
            self._loop_task.cancel()
            with suppress(asyncio.CancelledError):
                await self._loop_task

    async def change(self, **changes):
        await self.client.put_group("g", replace((await self.client.group("g")).definition, **changes))
        await self.test.advance(1)

    async def calls(self, *values, topic="t", seconds=5):
        """Publish records of one tenant, and return the seconds from the first call to each call."""
        self.times.clear()
        for value in values:
            await self.client.publish(topic, value, "acme")
        # A test bus does not wait for a loop over ``join``, so small steps keep that loop on time.
        for _ in range(10 * seconds):
            await self.test.advance(0.1)
        return [round(at - self.times[0]) for at in self.times]

    @property
    def letters(self):
        return [letter.value for letter in self.test.dead_letters("dead")]

    async def _has_member(self):
        return (await self.client.group("g")).members

    async def _handle(self, record: Record):
        self.times.append(self.test.clock.time())
        if record.value == b"hangs":
            await self.test.clock.sleep(600)
        elif error := {b"fails": ValueError, b"rejected": RejectRecord}.get(record.value):
            raise error

    async def _loop(self):
        async with self.client.join("g") as member:
            async for record in member:
                self.times.append(self.test.clock.time())
                if record.value != b"hangs":
                    {b"fails": record.nack, b"rejected": record.reject}.get(record.value, record.ack)()
                    await member.settled()  # Otherwise the outcome may wait for a timer in real time.


@pytest.fixture
async def group(client, test):
    yield (group := Group(client, test))
    await group.close()


def scene(*names, **before):
    """Register a scene that changes the named settings of a group, which starts with ``before``."""
    return lambda play: SCENES.setdefault(names, (before, play))


@scene("topics")
async def _(group):
    await group.change(topics="u.a")
    assert await group.calls(b"works") == []


@scene("patterns", "exclude")
async def _(group):
    await group.change(topics="u.a", patterns="t*")
    assert await group.calls(b"works") == [0]
    await group.change(exclude="t")
    assert await group.calls(b"works") == []


@scene("retry.initial", "retry.maximum", "retry.multiplier", "retry.jitter", retry=Retry(jitter=1))
async def _(group):
    await group.change(retry=Retry(initial=2, maximum=7, multiplier=3, jitter=0))
    assert await group.calls(b"fails", seconds=16) == [0, 2, 8, 15]


@scene("retry.attempts", "dead_letter")
async def _(group):
    await group.change(retry=Retry(attempts=2), dead_letter="dead")
    assert (await group.calls(b"fails"), group.letters) == ([0, 1], [b"fails"])


@scene("max_unacked")
async def _(group):
    await group.change(max_unacked=2)
    assert await group.calls(*[b"hangs"] * 3) == [0, 0]


@scene("max_retrying", retry=Retry(initial=60))
async def _(group):
    await group.change(max_retrying=1)
    assert (await group.calls(b"fails"), await group.calls(b"works")) == ([0], [])


@scene("max_lease", retry=Retry(attempts=1), dead_letter="dead")
async def _(group):
    await group.change(max_lease=3)
    assert (await group.calls(b"hangs"), group.letters) == ([0], [b"hangs"])


@scene("fair_by", "tenant_concurrency")
async def _(group):
    await group.change(fair_by="key", tenant_concurrency=2)
    assert await group.calls(*[b"hangs"] * 3) == [0, 0]


@scene("tenant_rate", fair_by="key")
async def _(group):
    await group.change(tenant_rate="20/m")
    assert await group.calls(b"works", b"works") == [0, 3]


@scene("rate_limit")
async def _(group):
    await group.change(rate_limit="20/m")
    assert await group.calls(b"works", b"works") == [0, 3]


@scene("where", "on_filter_error", dead_letter="dead")
async def _(group):
    await group.change(where="json.level > 0", on_filter_error="dead_letter")
    assert await group.calls({"level": 0}, {"level": 1}, {"level": "high"}) == [0]
    assert len(group.letters) == 1


def test_each_setting_that_can_change_is_tested_here():
    # A test bus stands in for heartbeats, so ``ack_timeout`` has tests of its own below.
    tested = {name for names in SCENES for name in names} | {"ack_timeout"}
    assert tested | ONLY_AT_THE_START == {name for name, it in GROUP_SETTINGS.items() if not it.fixed}


@pytest.mark.parametrize("way", ["handler", "join"])
@pytest.mark.parametrize("names", SCENES, ids="+".join)
async def test_a_change_takes_effect_for_a_running_member(group, names, way):
    before, play = SCENES[names]
    await group.start(way, **before)
    await play(group)


@pytest.mark.parametrize("way", ["handler", "join"])
async def test_a_rejected_record_goes_to_a_new_dead_letter_topic(group, way):
    await group.start(way)
    await group.change(dead_letter="dead")
    await group.calls(b"rejected")
    assert group.letters == [b"rejected"]


@pytest.mark.parametrize("way", ["handler", "join"])
async def test_a_new_max_lease_ends_a_call_that_already_hangs(group, way):
    await group.start(way, retry=Retry(attempts=1), dead_letter="dead")
    await group.calls(b"hangs")
    await group.change(max_lease=3)
    assert group.letters == []
    await group.calls()
    assert group.letters == [b"hangs"]


async def test_a_worker_logs_the_new_number_of_attempts(group, caplog):
    await group.start("handler", retry=Retry(attempts=9), dead_letter="dead")
    await group.change(retry=Retry(attempts=1))
    await group.calls(b"fails")
    assert "goes to dead (attempt 1 of 1)" in caplog.text


async def test_a_worker_watches_its_event_loop_by_the_new_ack_timeout(group):
    await group.start("handler", ack_timeout=5)
    [runner] = group.test._living()
    assert runner.ack_timeout == 5
    await group.change(ack_timeout=90)
    assert runner.ack_timeout == 90


def test_the_blocking_client_follows_the_settings_that_members_apply_themselves():
    with TestBus() as test:
        client = test.client
        test.include(subscriber("t", group="g", ordering="none")(lambda order: None))
        test.settle()
        [runner] = test._living()
        with client.join("g") as member:
            view = member._membership.link.core.view
            eventually_sync(lambda: view.starts)
            client.put_group("g", replace(client.group("g").definition, ack_timeout=90, max_lease=7))
            test.advance(1)
            eventually_sync(lambda: (view.heartbeat_s, view.max_lease_ms) == (30, 7_000))
            assert (runner.ack_timeout, runner._core.policy.max_lease) == (90, 7)
