"""`apply` warns of two schedules that publish the same record with the same timing."""

import pytest

from tests.apply.kit import apply, empty_cluster, passes, plan_of

NIGHTLY = {"topic": '"jobs"', "value": '"report"', "cron": '"0 3 * * MON"'}


def entry(name, **changes):
    lines = (f"{key} = {value}\n" for key, value in (NIGHTLY | changes).items() if value)
    return f"[schedules.{name}]\n{''.join(lines)}"


async def warnings_of(bus, text):
    return list(map(str, (await plan_of(bus, text)).differences))


async def test_a_renamed_schedule_is_named_until_the_old_one_is_deleted():
    async with empty_cluster() as bus:
        await apply(bus, f"[topics.jobs]\n{entry('old')}")
        warning = (
            "schedules.new: schedules old and new publish the same record to jobs with the same timing; "
            "delete old: holdfast schedule delete old"
        )
        assert await warnings_of(bus, entry("new")) == [warning]
        await apply(bus, entry("new"))
        assert await warnings_of(bus, entry("new")) == [warning]
        assert "also in the file" in (await warnings_of(bus, entry("new") + entry("old")))[0]
        assert await passes(bus, entry("new"), strict=False)
        assert await warnings_of(bus, entry("third", value='"other"')) == []
        await bus.delete_schedule("old")
        assert await warnings_of(bus, entry("new")) == []


@pytest.mark.parametrize(
    ("old", "new", "warns"),
    [
        ({}, {"cron": '"0  3 * * mon"'}, True),
        ({"cron": "", "every": '"1h"'}, {"cron": "", "every": '"60m"'}, True),
        ({}, {"cron": '"0 15 * * MON"'}, False),
        ({}, {"timezone": '"Asia/Tokyo"'}, False),
        ({}, {"key": '"eu"'}, False),
        ({}, {"headers": '{region = "eu"}'}, False),
        ({}, {"topic": '"other"'}, False),
        ({"paused": "true"}, {}, False),
    ],
)
async def test_schedules_that_differ_get_no_warning(old, new, warns):
    async with empty_cluster() as bus:
        await apply(bus, f"[topics.jobs]\n[topics.other]\n{entry('old', **old)}")
        assert len(await warnings_of(bus, entry("new", **new))) == warns
