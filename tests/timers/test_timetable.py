"""Ticks of schedules: daylight saving time, missed ticks and bad definitions."""

from datetime import UTC, datetime, timedelta
from random import Random
from zoneinfo import ZoneInfo

import pytest

from holdfast.cluster.timers.timetable import SECOND_US, due_ticks, next_tick, normalise
from holdfast.errors import InvalidArgumentError
from holdfast.v1.timers_pb2 import MISSED_TICKS_ALL, MISSED_TICKS_ONCE, MISSED_TICKS_SKIP, Schedule

BERLIN = ZoneInfo("Europe/Berlin")
SPRING, AUTUMN = datetime(2026, 3, 29, tzinfo=BERLIN), datetime(2026, 10, 25, tzinfo=BERLIN)
MINUTE = 60 * SECOND_US


def us(time):
    return int(time.timestamp()) * SECOND_US


def schedule(cron="", timezone="Europe/Berlin", **fields):
    made = Schedule(cron=cron, timezone=timezone, **fields)
    normalise(made)
    return made


def ticks_between(made, after_us, until_us):
    found = []
    while (after_us := next_tick(made, after_us)) <= until_us:
        found.append(after_us)
    return found


def ticks_of_day(cron, day):
    found = ticks_between(schedule(cron), us(day) - 1, us(day + timedelta(days=1)) - 1)
    return [datetime.fromtimestamp(tick // SECOND_US, BERLIN).strftime("%H:%M%z")[:-2] for tick in found]


@pytest.mark.parametrize(
    ("cron", "day", "expected"),
    [
        ("0 12 * * *", AUTUMN, ["12:00+01"]),  # celery/celery#1604 ran it at eleven, too.
        ("0 12 * * *", SPRING, ["12:00+02"]),
        ("30 2 * * *", AUTUMN, ["02:30+02"]),
        ("30 2 * * *", SPRING, ["03:00+02"]),
        ("0,30 2,3 * * *", SPRING, ["03:00+02", "03:30+02"]),
    ],
)
def test_a_fixed_time_fires_once_when_the_clocks_change(cron, day, expected):
    assert ticks_of_day(cron, day) == expected


def test_an_hourly_schedule_fires_in_every_real_hour():
    # celery/celery#10107 missed the repeated hour.
    assert len(set(ticks_of_day("0 * * * *", AUTUMN))) == 25
    assert len(ticks_of_day("0 * * * *", SPRING)) == 23


def test_a_schedule_that_is_set_in_the_repeated_hour_does_not_fire_in_the_past():
    second_pass = datetime(2026, 10, 25, 2, 10, fold=1, tzinfo=BERLIN)
    tomorrow = datetime(2026, 10, 26, 2, 30, tzinfo=BERLIN)
    assert next_tick(schedule("30 2 * * *"), us(second_pass)) == us(tomorrow)


@pytest.mark.parametrize("timing", [{"cron": "* * * * *"}, {"every_us": MINUTE, "timezone": "UTC"}])
def test_missed_ticks_after_three_years(timing):
    # akvo/akvo-rsr#5248 queued every missed tick.
    first = us(datetime(2026, 1, 1, tzinfo=UTC))
    newest = first + 3 * 365 * 1440 * MINUTE
    assert due_ticks(schedule(**timing), first, newest + 5) == ([newest], newest + MINUTE, True)
    made_up = due_ticks(schedule(**timing, missed=MISSED_TICKS_ALL), first, newest)
    assert made_up == (list(range(newest - 999 * MINUTE, newest + 1, MINUTE)), newest + MINUTE, True)


def test_skip_fires_only_a_tick_that_is_less_than_a_minute_late():
    made, noon = schedule("0 * * * *", missed=MISSED_TICKS_SKIP), us(SPRING.replace(hour=12))
    assert due_ticks(made, noon, noon + MINUTE - 1) == ([noon], noon + 60 * MINUTE, False)
    assert due_ticks(made, noon, noon + MINUTE) == ([], noon + 60 * MINUTE, True)


@pytest.mark.parametrize("seed", range(4))
def test_catching_up_gives_the_ticks_that_would_have_fired_on_time(seed):
    rng = Random(seed)
    for _ in range(40):
        cron = rng.choice(["30 2 * * *", "0,30 1-3 * * *", "*/20 * * * *", "0-59/5 2 * * *", "15 */2 * * *"])
        change = us(rng.choice([SPRING, AUTUMN])) + 120 * MINUTE
        first = next_tick(schedule(cron), change - rng.randrange(1500, 9000) * MINUTE)
        now = change + rng.randrange(-30 * MINUTE, 150 * MINUTE)
        on_time = [first, *ticks_between(schedule(cron), first, now)]
        following = next_tick(schedule(cron), on_time[-1])
        for missed, expected in ((MISSED_TICKS_ALL, on_time), (MISSED_TICKS_ONCE, on_time[-1:])):
            due = due_ticks(schedule(cron, missed=missed), first, now)
            assert due == (expected, following, expected != on_time), (cron, first, now)


def test_spellings_of_one_schedule_are_equal():
    assert schedule(" 0  9 * * mon ", "europe/BERLIN") == schedule("0 9 * * MON", missed=MISSED_TICKS_ONCE)
    assert schedule("@Daily") == schedule("0 0 * * *")


@pytest.mark.parametrize(
    ("fields", "field", "text"),
    [
        ({"cron": "0 0 30 2 *"}, "cron", "never fires"),
        ({"cron": "0 0 */20 * MON#2"}, "cron", "never fires"),
        ({"cron": "* 2 * 3 0L"}, "cron", "never fires"),  # Berlin skips this hour every year.
        ({"cron": "61 * * * *"}, "cron", "Bad minute"),
        ({"cron": "* * * * * *"}, "cron", "five fields"),
        ({"cron": "@reboot"}, "cron", "'@reboot' needs five fields"),
        ({"cron": "0 9 * * sat-sun"}, "cron", "write SAT,SUN"),
        ({"every_us": MINUTE, "timezone": "Europe/Berlin"}, "timezone", "no effect"),
        ({}, "cron", "either cron or every"),
        ({"cron": "* * * * *", "every_us": MINUTE}, "cron", "either cron or every"),
        ({"every_us": SECOND_US - 1}, "every", "one second"),
        ({"every_us": 1 << 62}, "every", "ten years"),
        ({"cron": "* * * * *", "timezone": "Europe/Atlantis"}, "timezone", "unknown time zone"),
        ({"cron": "* * * * *", "timezone": "../UTC"}, "timezone", "unknown time zone"),
        ({"cron": "* * * * *", "missed": 9}, "missed", "once, all or skip"),
    ],
)
def test_a_bad_timing_is_refused_with_its_field(fields, field, text):
    with pytest.raises(InvalidArgumentError, match=text) as raised:
        next_tick(schedule(**fields), us(SPRING))
    assert raised.value.metadata["field"] == field


@pytest.mark.parametrize("missed", [MISSED_TICKS_ALL, MISSED_TICKS_ONCE, MISSED_TICKS_SKIP])
@pytest.mark.parametrize("shift", [-120, -60, -30, 0, 30, 60, 120])
def test_a_daily_tick_fires_once_when_new_zone_rules_move_it(shift, missed):
    made, nine = schedule("0 9 * * *", missed=missed), us(datetime(2027, 1, 5, 9, tzinfo=BERLIN))
    stored = next_us = nine - shift * MINUTE
    fired = []
    while next_us < nine + 24 * 60 * MINUTE:
        ticks, next_us, skipped = due_ticks(made, next_us, next_us)
        fired += ticks
        assert not skipped
    assert fired == [max(stored, nine)]
    assert due_ticks(made, stored, max(stored, nine)) == (fired, next_us, False)
