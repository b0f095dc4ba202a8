"""A handler cannot override a file's filter, semantics or ordering."""

import pytest

import holdfast
from holdfast.errors import GroupConflictError
from holdfast.testing import TestBus
from tests.apply.kit import apply


def worker(folder, line, **options):
    """Return a client with a handler, and a file that gives the handler's group one more line."""
    file = folder / "bus.toml"
    file.write_text(f'[topics.chores]\n[groups.work]\ntopics = "chores"\n{line}')
    client = holdfast.connect("127.0.0.1:1")
    client.subscriber("chores", group="work", **options)(handle)
    return client, file


async def handle(record: holdfast.Record) -> None:
    pass


@pytest.mark.parametrize(
    ("line", "options", "advice"),
    [
        ('ordering = "key"', {}, "Give the handler ordering='key'"),
        ('semantics = "exactly-once"', {}, "Give the handler semantics='exactly_once'"),
        ('where = "json.n > 1"', {"where": "json.n > 2"}, "group update work --where"),
    ],
)
async def test_a_worker_that_differs_from_the_file_stops_and_names_the_cure(tmp_path, line, options, advice):
    client, file = worker(tmp_path, line, **options)
    with pytest.raises(GroupConflictError, match=advice):
        async with TestBus(client, setup=file) as test:
            await test.advance(1)


async def test_a_handler_with_another_filter_waits_while_the_other_groups_run(tmp_path, caplog):
    client, file = worker(tmp_path, 'where = "json.n > 1"', where="json.n > 2")
    client.subscriber("chores", group="other")(handle)
    async with TestBus(client, setup=file) as test:
        await test.publish("chores", {"n": 3})
        await test.advance(1)
        assert (test.attempts("work"), test.attempts("other")) == ([], [1])
        assert "gets no records" in caplog.text


async def test_a_running_handler_uses_the_new_filter_of_the_file(tmp_path):
    client, file = worker(tmp_path, 'where = "json.n > 1"', where="json.n > 1")
    async with TestBus(client, setup=file) as test:
        await test.advance(1)  # The handler joins its group.
        await apply(client, 'groups.work.where = "json.n == 0"')
        await test.publish("chores", {"n": 0})
        await test.advance(5)
        assert test.attempts("work") == [1]
