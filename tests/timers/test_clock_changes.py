"""Compares schedules with a reading of the local clock, around the changes of clocks of every time zone."""

import os
import subprocess
import sys
from bisect import bisect_left, bisect_right
from datetime import UTC, datetime, timedelta
from importlib.resources import files
from io import BytesIO
from zoneinfo import ZoneInfo

from holdfast.cluster.timers.timetable import SECOND_US, due_ticks, next_tick
from holdfast.v1.timers_pb2 import MISSED_TICKS_ALL, MISSED_TICKS_ONCE, Schedule

QUARTER, HOUR, DAY, WEEK = 900, 3600, 86_400, 7 * 86_400
FIRST, LAST = (int(datetime(year, 12, 1, tzinfo=UTC).timestamp()) for year in (2023, 2036))
BY_THE_CLOCK = {
    "0 * * * *": lambda t: t.minute == 0,
    "0 */2 * * *": lambda t: t.minute == 0 and t.hour % 2 == 0,
    "45 */3 * * *": lambda t: t.minute == 45 and t.hour % 3 == 0,
    "0 * * * SAT": lambda t: t.minute == 0 and t.weekday() == 5,
    "30 * * * SUN": lambda t: t.minute == 30 and t.weekday() == 6,
    "*/15 0,2,23 * * *": lambda t: t.hour in (0, 2, 23),
    "*/30 9 * * *": lambda t: t.minute % 30 == 0 and t.hour == 9,
}
FIXED = {
    "0 0 * * *": lambda t: (t.hour, t.minute) == (0, 0),
    "15,45 0-3,23 * * *": lambda t: t.minute in (15, 45) and t.hour in (0, 1, 2, 3, 23),
}


def rules_of(name):
    return files("tzdata").joinpath(f"zoneinfo/{name}").read_bytes()


def changes_of(zone):
    def offset(moment):
        return datetime.fromtimestamp(moment, zone).utcoffset()

    old = offset(FIRST)
    for week in range(FIRST, LAST, WEEK):
        if (new := offset(week + WEEK)) != old:
            moments = range(week, week + WEEK + 1, QUARTER)
            yield moments[bisect_left(moments, True, key=lambda at, old=old: offset(at) != old)], new - old
            old = new


def kinds_of_change():
    """Return one change for each weekday, local time and size of a change."""
    kinds = {}
    names = files("tzdata").joinpath("zones").read_text().split()
    for rules, name in {rules_of(name): name for name in names}.items():
        zone = ZoneInfo.from_file(BytesIO(rules), name)
        for moment, size in changes_of(zone):
            local = datetime.fromtimestamp(moment, zone)
            kinds[local.weekday(), local.time(), size] = zone, moment
    return list(kinds.values())


def read_the_clock(cron, zone, moments):
    clock = [(at * SECOND_US, datetime.fromtimestamp(at, zone).replace(tzinfo=None)) for at in moments]
    reached = clock[0][1]
    for at_us, local in clock:
        newly_passed = []
        while reached < local:
            reached += timedelta(seconds=QUARTER)
            newly_passed.append(reached)
        if any(map(FIXED[cron], newly_passed)) if cron in FIXED else BY_THE_CLOCK[cron](local):
            yield at_us


def test_every_kind_of_change_gives_the_right_ticks_on_time_and_after_an_outage():
    kinds = kinds_of_change()
    assert {"America/Nuuk", "America/Godthab", "America/Scoresbysund"} & {zone.key for zone, _ in kinds}
    assert {"Australia/Lord_Howe", "Australia/LHI"} & {zone.key for zone, _ in kinds}
    # Samoa skipped a whole day in 2011.
    samoa = ZoneInfo.from_file(BytesIO(rules_of("Pacific/Apia")), "Pacific/Apia")
    for zone, change in [*kinds, (samoa, int(datetime(2011, 12, 31, tzinfo=samoa).timestamp()))]:
        for cron in BY_THE_CLOCK | FIXED:
            ticks = list(read_the_clock(cron, zone, range(change - DAY, change + 2 * DAY, QUARTER)))
            once = Schedule(cron=cron, timezone=zone.key, missed=MISSED_TICKS_ONCE)
            every = Schedule(cron=cron, timezone=zone.key, missed=MISSED_TICKS_ALL)
            where = zone.key, change, cron
            assert [next_tick(once, tick) for tick in ticks[:-1]] == ticks[1:], where
            for distance in (-HOUR, -1, 0, 1000, HOUR, 2 * HOUR, 9 * HOUR):
                now_us = (change + distance) * SECOND_US
                passed = bisect_right(ticks, now_us)
                following = next_tick(once, now_us)
                assert ticks[passed : passed + 1] in ([following], []), where
                if passed:
                    assert due_ticks(once, ticks[0], now_us)[:2] == ([ticks[passed - 1]], following), where
                    assert due_ticks(every, ticks[0], now_us) == (ticks[:passed], following, False), where


def test_the_zone_files_of_the_machine_do_not_count(tmp_path):
    (tmp_path / "Asia").mkdir()
    (tmp_path / "Asia/Tokyo").write_bytes(rules_of("UTC"))
    program = (
        "from holdfast.cluster.timers.timetable import next_tick, timers_pb2\n"
        "print(next_tick(timers_pb2.Schedule(cron='0 10 * * *', timezone='Asia/Tokyo'), 0))"
    )
    env = os.environ | {"PYTHONTZPATH": str(tmp_path)}
    assert int(subprocess.check_output([sys.executable, "-c", program], env=env)) == HOUR * SECOND_US
