"""Each recipe of "After a mistake" runs as printed, and leaves each published order booked once."""

import asyncio
import inspect
import json
import re
import shlex
import sqlite3
import subprocess
import sys
from contextlib import ExitStack, closing
from dataclasses import replace
from datetime import UTC, datetime, timedelta

import psycopg
import pytest

import holdfast
from holdfast.chaos import postgres
from holdfast.chaos.ports import free_ports
from holdfast.inbox import PostgresInbox, SqliteInbox
from holdfast.outbox import PostgresOutbox, SqliteOutbox
from tests.docs.mistakes import BLOCKS, PAGE, PARKED, Shop, a_second_later, fill, now, times_of
from tests.support.waiting import eventually


@pytest.fixture
async def shop(request, endpoint, tmp_path, caplog, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("HOLDFAST_ENDPOINTS", endpoint)
    with ExitStack() as stack:
        if getattr(request, "param", "") != "postgres":
            db, inbox = stack.enter_context(closing(sqlite3.connect(":memory:"))), SqliteInbox
        elif postgres.find() is None:
            pytest.skip(postgres.MISSING)
        else:
            server = stack.enter_context(postgres.Postgres())
            db, inbox = stack.enter_context(psycopg.connect(server.dsn)), PostgresInbox
        async with holdfast.connect(endpoint) as bus:
            shop = Shop(tmp_path.name, endpoint, bus, caplog)
            await shop.open(db, inbox)
            yield shop


def reject(*numbers, error="a bug"):
    def bug(n):
        if n in numbers:
            raise holdfast.RejectRecord(error)

    return bug


async def letters(shop):
    return sorted([int(each.key) async for each in shop.bus.dead_letters(shop.dead)])


async def rebuild(shop):
    wait, delete = BLOCKS["Rebuild"]
    new = f"{shop.name}.new"
    await shop.work(new, ledger=new)
    await shop.follow(wait, NEW=new)
    await shop.follow(delete, OLD=shop.group)
    await shop.check(new, ledger=new)


def test_each_recipe_has_a_test():
    tested = re.findall(r'BLOCKS\["(.*?)"\]', inspect.getsource(sys.modules[__name__]))
    assert set(tested) >= {heading for heading, blocks in BLOCKS.items() if blocks}


def test_the_table_leads_to_each_recipe():
    table = PAGE.partition("\n## ")[0]
    for section in re.split(r"^## ", PAGE, flags=re.MULTILINE)[1:]:
        headings = [section.partition("\n")[0], *re.findall(r"^### (.*)", section, re.MULTILINE)]
        anchors = ["#" + each.lower().replace(",", "").replace(" ", "-") for each in headings]
        assert "\n1. " not in section or any(f"({each})" in table for each in anchors), headings


async def test_changed_settings(shop):
    (changes,) = BLOCKS["Changed settings"]
    before = await shop.bus.topic(shop.topic), (await shop.bus.group(shop.group)).definition
    await shop.bus.change_topic(shop.topic, max_record_bytes=1)
    await shop.work(rate_limit="1000/s", retry=holdfast.Retry(attempts=1))
    await shop.undo(await shop.follow(changes), f"update topic {shop.topic}")
    assert (await shop.bus.topic(shop.topic), (await shop.bus.group(shop.group)).definition) == before
    await shop.check()


async def test_a_rebuild_counts_a_redriven_record_once(shop):
    await shop.work(bug=lambda n: reject(33)(n) or n % 2)
    await shop.bus.redrive_dead_letters(shop.dead)
    await rebuild(shop)


@pytest.mark.parametrize(
    ("shop", "is_rolling"), [("sqlite", False), ("sqlite", True), ("postgres", True)], indirect=["shop"]
)
async def test_a_bad_deploy(shop, is_rolling, caplog):
    (example, *statements, discard, seek), earlier = BLOCKS["A bad deploy"], shop.booked()
    *deletions, withdraw = BLOCKS["The events of a bad deploy"]
    is_sqlite, events = isinstance(shop.db, sqlite3.Connection), f"{shop.name}.invoices"
    outbox = SqliteOutbox() if is_sqlite else PostgresOutbox()

    async def relay(wanted=lambda _: True):
        rows = [row for row in outbox.take(shop.db, 500, ["other"]) if wanted(json.loads(row.value)["n"])]
        await shop.bus.publish_many(events, [row.value for row in rows])
        outbox.finish(shop.db, [row.identity for row in rows], {})

    # At the deploy, the good events of the old release still wait in the outbox.
    await shop.bus.create_topic(events)
    outbox.create(shop.db)
    shop.on_booked = lambda n: outbox.put(shop.db, events, {"n": n})
    for n in earlier:
        shop.on_booked(n)
    outbox.put(shop.db, "other", b"\xff is no JSON")
    shop.db.commit()
    if is_sqlite:
        in_sqlite = re.search("With SQLite, write `(.*?)`", PAGE)[1]
        statements = [each.replace("'TIME'", in_sqlite) for each in statements]
    await shop.publish(20)
    await shop.work(bug=lambda n: reject(35, 50)(n) or n % 3)
    line = re.compile(r"this worker starts at (\S+); to return to its position at this start: .* (\S+)")
    assert line.search(example)
    time, position = line.search(caplog.text).groups()
    since = datetime.fromisoformat(time).timestamp()
    await shop.publish(10)
    assert earlier.total() < shop.booked().total() < 50
    marked, forget = (fill(each, TIME=time, **shop.words) for each in statements)
    if is_rolling:
        # An old worker has marked this order before the deploy and booked it after, and it goes on working.
        shop.db.execute(f"UPDATE booked SET at = {since + 0.01} WHERE n = 30")
        shop.db.commit()
        await shop.work()
        await shop.publish(10)

    await relay(lambda n: n % 2)  # The topic and the outbox now each have good and bad events.
    own_rows = f"(topic, part, off) IN ({marked})" if is_rolling else f"at >= {since}"
    undone = shop.db.execute(f"DELETE FROM booked WHERE {own_rows} RETURNING n").fetchall()
    shop.db.execute(forget)
    shop.db.commit()
    assert shop.booked() == earlier
    await shop.follow(discard + seek, TIME=time, POSITION=position)
    words = {"EVENTS": events, "FIELD": "n", "IDS": ", ".join(str(n) for (n,) in undone), "TIME": time}
    assert 0 < shop.db.execute(fill(deletions[is_sqlite], **words)).rowcount < len(undone)
    shop.db.commit()
    await shop.follow(withdraw, **words)
    await shop.check()
    assert await letters(shop) == []
    await relay()
    assert sorted(await shop.stored(events)) == shop.published


@pytest.mark.parametrize("mistake", ["seek GROUP --to latest", "seek GROUP --to earliest", "delete GROUP"])
async def test_a_wrong_seek_or_a_deleted_group(shop, mistake):
    changes, _ = BLOCKS["A wrong seek, or a deleted group"]
    await shop.follow(f"holdfast group {mistake}")
    await shop.publish(10)
    await shop.work()
    await shop.undo(await shop.follow(changes), f"{mistake.split()[0]} group")
    await shop.check()


async def test_a_renamed_group(shop):
    (delete, move, _), new = BLOCKS["A renamed group"], f"{shop.name}.renamed"
    await shop.work(new)
    await shop.follow(delete + move, OLD=shop.group, NEW=new)
    await shop.check(new)


@pytest.mark.parametrize("is_renamed", [False, True])
async def test_only_the_records_that_the_inbox_refused_as_too_old_are_discarded(shop, is_renamed):
    await shop.work(bug=reject(33))
    inbox = SqliteInbox(shop.group, keep=0)
    await a_second_later()
    inbox.prune(shop.db, {(it.topic, it.partition): it.floor for it in await shop.bus.lag(shop.group)})
    shop.db.commit()
    group = f"{shop.name}.renamed" if is_renamed else shop.group
    if not is_renamed:
        await shop.follow("holdfast group seek GROUP --to earliest")
    await shop.publish(1)
    await shop.work(group, ledger=shop.group, bug=reject(41))
    assert len(await letters(shop)) > 10
    *_, discard = BLOCKS["A renamed group"] if is_renamed else BLOCKS["A wrong seek, or a deleted group"]
    await shop.follow(discard, NEW=group)
    assert set(await letters(shop)) == {33, 41}


async def test_a_filter_that_fails(shop):
    correct, seek = BLOCKS["A filter that fails"]
    await shop.run(f"holdfast group update {shop.group} --where 'json.n < 45 || json.cents > 0'")
    position = await shop.work()
    await shop.publish(10)
    await shop.work()
    assert max(shop.booked()) == 44
    await shop.follow(correct, RIGHT="!has(json.cents) || json.cents > 0")
    await shop.publish(10)
    await shop.follow(seek, POSITION=position)
    await shop.check()


async def test_a_stray_worker(shop):
    changes, seek = BLOCKS["A stray worker"]
    before = (await shop.bus.group(shop.group)).definition
    position = await shop.work(ledger="laptop", retry=holdfast.Retry(attempts=1))
    await shop.publish(10)
    await shop.work()
    await shop.undo(await shop.follow(changes), "attempts")
    await shop.follow(seek, POSITION=position)
    assert (await shop.bus.group(shop.group)).definition == before
    await shop.check()


async def filter_wrongly(shop, **options):
    """Let the group work with a wrong filter, and return that filter."""
    wrong = "json.n < 35"
    await shop.run(f"holdfast group update {shop.group} --where '{wrong}'")
    await shop.publish(10)
    await shop.work(**options)
    await shop.publish(10)
    return wrong


async def test_a_wrong_filter_with_an_inbox(shop):
    (changes,), wrong = BLOCKS["With an inbox"], await filter_wrongly(shop)
    await shop.undo(await shop.follow(changes), wrong)
    await shop.check()


async def test_a_wrong_filter_without_an_inbox(shop):
    changes, correct, replay, finish = BLOCKS["Without an inbox"]
    await filter_wrongly(shop, inbox=False)
    listed = await shop.follow(changes)
    wrong = re.search(r"where: .* -> (.*)", listed)[1]
    position = re.search(r"undo: holdfast group seek .* (position:\S+)", listed)[1]
    await shop.follow(correct + replay, RIGHT="none", WRONG=wrong, POSITION=position)
    await shop.work(inbox=False, on_replay="run")
    await shop.follow(finish)
    assert await shop.bus.replays() == []
    await shop.check(inbox=False)


async def test_a_wrong_filter_that_also_fails_without_an_inbox(shop):
    _, correct, replay, finish = BLOCKS["Without an inbox"]
    (discard,) = re.findall(r"`(holdfast dead-letter discard [^`]* 'the filter failed')`", PAGE)
    wrong = "json.n < 35 || (has(json.cents) && json.cents > 0)"
    printed = await shop.run(f"holdfast group update {shop.group} --where '{wrong}'")
    position = re.search(r"position:\S+", printed)[0]
    await shop.send([41], cents="5")
    shop.published.append(41)
    await shop.work(inbox=False)
    await shop.follow(correct + replay, RIGHT="none", WRONG=wrong, POSITION=position)
    await shop.work(inbox=False, on_replay="run")
    await shop.follow(finish)
    assert await letters(shop) == [41, 41]
    await shop.follow("holdfast dead-letter redrive DEAD_TOPIC --group GROUP")
    assert await letters(shop) == [41]
    await shop.follow(discard)
    assert await letters(shop) == []
    await shop.check(inbox=False)


async def test_a_reverted_set_up_file(shop, tmp_path):
    (command,), file = BLOCKS["A reverted set-up file"], tmp_path / "bus.toml"
    good = (
        f'[groups."{shop.group}"]\ntopics = ["{shop.topic}"]\nordering = "key"\ndead_letter = "{shop.dead}"\n'
    )
    schedule = f'[schedules.yearly]\ntopic = "{shop.topic}"\nevery = "300d"\nvalue = "x"\n'
    file.write_text(f'{good}where = "json.n < 35"\n{schedule}')
    await shop.run("holdfast apply bus.toml")
    await shop.work()
    file.write_text(good)
    assert "schedules.yearly" in await shop.follow(command)
    await shop.run("holdfast schedule delete yearly")
    await shop.undo(await shop.run(f"holdfast changes {shop.group}"), "-> json.n < 35")
    await shop.check()


async def route_wrongly(shop, wrong):
    """Route orders by the right condition, and then by a wrong one. Return the words for the recipe."""
    words = {"ROUTE": shop.name, "TARGET": f"{shop.name}.routed", "RIGHT": "json.n >= 20 && json.n != 45"}
    await shop.bus.create_topic(words["TARGET"])
    await shop.bus.set_route(
        shop.name, shop.topic, to=words["TARGET"], where=words["RIGHT"], start="earliest"
    )
    await shop.bus.wait_for_route(shop.name)
    await shop.bus.set_route(shop.name, shop.topic, to=words["TARGET"], where=wrong)
    await shop.publish(20)
    await shop.bus.publish(words["TARGET"], {"n": -1})
    await shop.bus.wait_for_route(shop.name)
    return words


async def check_route(shop, target):
    await shop.check()
    await shop.bus.wait_for_route(shop.name)
    assert sorted(await shop.stored(target)) == [-1, *(n for n in shop.published if n >= 20 and n != 45)]


async def test_a_route_that_was_too_wide(shop):
    (changes, *blocks), words = BLOCKS["A route that was too wide"], await route_wrongly(shop, "json.n >= 0")
    time, _ = times_of(await shop.follow(changes, **words))
    await shop.follow("".join(blocks), TIME=time, **words)
    await check_route(shop, words["TARGET"])


@pytest.mark.parametrize("is_handled", [False, True])
async def test_a_backfill_that_ran_twice(shop, is_handled):
    (count, withdraw), backfill = BLOCKS["Garbage"], range(1000, 1020)
    await shop.send(backfill, backfill=True)
    start = now()
    await shop.send(backfill, backfill=True)
    await shop.publish(10)
    end = now()
    if is_handled:
        await shop.work()
    printed = await shop.follow(count + withdraw, START=start, END=end, CONDITION="has(json.backfill)")
    shop.published += backfill
    if is_handled:
        assert shop.group in printed
    await (rebuild(shop) if is_handled else shop.check())


async def test_dead_letters_that_were_discarded(shop):
    await shop.work(bug=reject(32, 33, 34))
    await shop.bus.redrive_dead_letters(shop.dead, holdfast.DeadLetterFilter(key=b"32"))
    await shop.work()
    await shop.run(f"holdfast dead-letter discard {shop.dead}")
    await shop.follow("".join(BLOCKS["Discarded by mistake"]), SPARE=f"{shop.name}.spare", TEXT="bug")
    await shop.check()


async def test_dead_letters_that_were_redriven(shop):
    changes, withdraw = BLOCKS["Redriven by mistake"]
    await shop.work(bug=reject(32, 33, 34))
    await shop.bus.redrive_dead_letters(shop.dead)
    await shop.publish(10)
    await shop.follow(withdraw, TIME=times_of(await shop.follow(changes))[0])
    await shop.work()
    assert set(shop.published) - set(shop.booked()) == {PARKED, 32, 33, 34}
    await shop.follow("".join(BLOCKS["Discarded by mistake"]), SPARE=f"{shop.name}.spare", TEXT="bug")
    await shop.check()


async def test_a_wrong_schedule(shop):
    (look, correct, changes, withdraw), tick = BLOCKS["A wrong schedule"], '{"n": -1}'
    await shop.bus.set_schedule(shop.name, shop.topic, tick, every=1)
    await eventually(lambda: shop.stored(shop.topic), lambda numbers: -1 in numbers, interval=0.1)
    words = {"NAME": shop.name, "VALUE": shlex.quote(tick), "CRON": "0 2 29 2 *", "ZONE": "Europe/Berlin"}
    end, start = times_of(await shop.follow(look + correct + changes, **words))
    await shop.bus.run_schedule(shop.name)  # A tick of the corrected schedule must stay.
    await shop.follow(withdraw, START=start, END=end, **words)
    shop.published.append(-1)
    assert (await shop.bus.schedule(shop.name)).timezone == "Europe/Berlin"
    await shop.check()


async def test_a_wrong_delay(shop):
    look, program = BLOCKS["A wrong delay"]
    for n, delay in enumerate(["3000d", "3000d", "30d"]):
        await shop.bus.publish_later(shop.topic, {"n": n}, str(n), delay=delay, headers={"a": "b"})
    before = {it.name: (it.key, it.value, it.headers) for it in await shop.bus.delayed(shop.topic)}
    listed = await shop.follow(look)
    assert all(name in listed for name in before)
    await asyncio.to_thread(exec, fill(program, **shop.words).replace("127.0.0.1:7450", shop.endpoint), {})
    after = await shop.bus.delayed(shop.topic)
    assert {it.name: (it.key, it.value, it.headers) for it in after} == before
    assert [round((it.due_at - datetime.now(UTC)) / timedelta(days=1)) for it in after] == [3, 3, 30]


async def test_a_deleted_topic(shop):
    client, peer = free_ports(2)
    blocks = (
        it.replace(":7550", f":{client}").replace(":7551", f":{peer}") for it in BLOCKS["A deleted topic"]
    )
    backup, changes, start_broker, save, create, cut, load, withdraw, describe, seek = blocks
    restore, serve = start_broker.splitlines()
    # A redriven copy takes an offset, so the recipe's offsets are wrong if the export leaves it out.
    orders = {int(it.key): it.partition async for it in shop.bus.replay(shop.topic)}
    await shop.work(bug=reject(max(n for n in orders if orders[n] != orders[PARKED])))
    assert (await shop.bus.redrive_dead_letters(shop.dead)).redriven == 1
    await shop.work()
    settings = await shop.bus.change_topic(shop.topic, retention_ms=10**9, idempotency_ttl_ms=60_000)
    await shop.bus.set_schema(shop.topic, {"type": "object"})
    target = f"{shop.name}.routed"
    await shop.bus.create_topic(target)
    await shop.bus.set_route(shop.name, shop.topic, to=target, start="earliest")
    await shop.run("holdfast backup backups")
    await shop.publish(5)  # Only the recipe's own backup saves these records.
    await shop.bus.wait_for_route(shop.name)
    await shop.run(f"holdfast topic delete {shop.topic}")

    time = re.search(r"--time (\S+)", await shop.follow(changes))[1]
    await shop.follow(f"{backup}{restore}", BACKUPS="backups", TIME=time)
    command = [sys.executable, "-m", "holdfast.cli", *shlex.split(serve)[1:]]
    with subprocess.Popen(command, stderr=subprocess.DEVNULL) as broker:
        try:
            async with holdfast.connect(f"127.0.0.1:{client}", connect_timeout=60) as restored:
                await restored.topic(shop.topic)
            await shop.follow(save)
            await shop.follow(create)
            start = (await shop.follow(cut)).strip()
            await shop.follow(load)
            group, topic = [await shop.follow(line) for line in describe.splitlines()]
        finally:
            broker.kill()
    created = await shop.bus.topic(shop.topic)
    assert replace(created, created_at=settings.created_at, partition_info=()) == settings
    assert await shop.bus.schema(shop.topic) is not None
    await shop.follow(withdraw, TARGET=target, ROUTE=shop.name, CUT=start)
    assert sorted(await shop.stored(target)) == shop.published
    floors = dict(re.findall(rf"^{shop.topic} +(\d+) +(\d+)", group, re.MULTILINE))
    for number, first in re.findall(r"^ +(\d+) +(\d+)", topic, re.MULTILINE):
        await shop.follow(seek, NUMBER=number, OFFSET=int(floors[number]) - int(first))

    records = [it async for it in shop.bus.replay(shop.topic)]
    (parked,) = (it for it in records if int(it.key) == PARKED)
    behind = [
        int(it.key) for it in records if it.partition == parked.partition and PARKED < int(it.key) <= 40
    ]
    await shop.check(twice=behind)
    shop.parks = True
    await rebuild(shop)
