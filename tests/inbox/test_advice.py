"""The inbox's advice repeats and loses no effect, under traffic."""

import re
import sqlite3
from collections import Counter
from contextlib import closing

import pytest

from holdfast import Record
from holdfast.inbox import SqliteInbox
from tests.support.advice import printed_commands

OLD = 40


class Ledger:
    """Books each record once, and so slowly that a person can step in. The name needs quotes in SQL."""

    def __init__(self, advice, db):
        self.advice, self.db, self.inbox = advice, db, SqliteInbox("ada's ledger", keep=0)
        self.inbox.create(db)
        db.execute("CREATE TABLE booked (n)")
        advice.topics("eu", "dead", partitions=1, busy=["eu"])
        self.start()
        advice.publish("eu", OLD)
        advice.run("group update g --rate-limit 6/m")

    def start(self):
        @self.advice.test.subscriber("eu", group="g", dead_letter="dead", on_replay="run")
        async def book(event: dict, record: Record):
            with self.db:
                if self.inbox.begin(self.db, record):
                    self.db.execute("INSERT INTO booked VALUES (?)", (event["n"],))

    def prune(self):
        with self.db:
            assert self.inbox.prune(self.db, {("eu", 0): OLD}) == OLD

    def finish(self):
        self.advice.test.advance(1000)

    def booked(self):
        return Counter(n for (n,) in self.db.execute("SELECT n FROM booked"))


@pytest.fixture
def ledger(advice):
    with closing(sqlite3.connect(":memory:", check_same_thread=False)) as db:
        yield Ledger(advice, db)


def logged(caplog, words):
    return next(line for line in caplog.messages if words in line)


@pytest.mark.parametrize(
    ("mistake", "cure"),
    [
        ("group seek g --to earliest --yes", "group seek"),
        ("group replay start fix --group g --from earliest --rate 6/m", "group replay cancel"),
    ],
)
def test_the_command_after_a_mistake_ends_the_refusals_and_skips_no_new_record(
    advice, ledger, caplog, mistake, cure
):
    ledger.prune()
    advice.run(mistake)
    advice.wait()
    (command,) = printed_commands(logged(caplog, "refuses"), cure)
    advice.follow(command.replace("GROUP", "g"))
    refused = advice.stored("dead")
    ledger.finish()
    assert 0 < refused.total() < OLD
    assert advice.stored("dead") == refused
    assert ledger.booked() == advice.count("eu")


@pytest.mark.parametrize("warning", ["refuses", "has skipped"])
def test_the_rebuild_in_place_books_each_record_once(advice, ledger, caplog, warning):
    if warning == "refuses":
        ledger.prune()
    advice.run("group seek g --to earliest --yes")
    advice.wait()
    steps = r"stop the workers, empty your own tables, run `(.*?)`, and seek to (\w+)"
    statement, position = re.search(steps, logged(caplog, warning)).groups()
    advice.test.stop(*advice.test.members)
    advice.wait()
    with ledger.db:
        ledger.db.execute("DELETE FROM booked")
        ledger.db.execute(statement)
    advice.follow(f"group seek g --to {position}")
    ledger.start()
    ledger.finish()
    assert ledger.booked() == advice.count("eu")
