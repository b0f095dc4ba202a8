"""Each frequent question has a link, and the recipes behind the answers do what they say."""

import re
import zlib
from pathlib import Path
from unittest.mock import AsyncMock

from holdfast import RejectRecord
from tests.support.advice import recipe

from .guide import blocks, run_block

PAGE = Path(__file__).resolve().parents[2] / "docs/questions.md"


def test_each_question_has_an_answer_with_a_link():
    answers = dict(re.findall(r"(?m)^### (.*)\n\n(.*)", PAGE.read_text()))
    assert answers
    assert [question for question, answer in answers.items() if "](" not in answer] == []


async def test_new_code_gets_all_records_of_a_few_keys(client, test):
    old, new = AsyncMock(), AsyncMock()
    (code,) = blocks("build/common-tasks.md", "Try new code on a share of the records")
    await run_block(code, bus=test, zlib=zlib, bill_old=old, bill_new=new)
    await test.settle()
    keys = [*range(200)] * 2
    await client.publish_many("orders", [{"key": key} for key in keys], keys)
    await test.settle()
    by_old, by_new = ({call.args[0]["key"] for call in each.await_args_list} for each in (old, new))
    assert 5 <= len(by_new) <= 15
    assert by_old == set(keys) - by_new


def test_one_record_moves_to_a_topic_with_other_partitions(commands, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    bus = commands.bus
    bus.create_topic("orders")
    bus.publish_many("orders", list(range(20)), ["ada"] * 20, headers={"source": "web"})
    lines = recipe("build/common-tasks.md", "Debug with a record from production")
    export, load = (re.sub(r" --(context|endpoint) \S+", "", line) for line in lines)
    commands(export)
    bus.delete_topic("orders")
    bus.create_topic("orders", partitions=3)
    commands(load)
    (record,) = bus.replay("orders")
    assert (record.key, record.value, record.header_text("source")) == (b"ada", b"17", "web")


def test_the_steps_for_leaving_show_the_work_that_the_lag_omits(commands, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)

    @commands.test.subscriber("orders", group="billing", dead_letter="orders.dead")
    def bill(order: str):
        raise RejectRecord("no customer")

    commands.test.publish("orders", "a failed order")
    commands.bus.publish_later("orders", "later", delay="1d", name="reminder")
    commands.bus.set_schedule("nightly", "orders", "report", every="1d")
    commands.test.settle()
    lines = recipe("build/adopting.md", "Leave Holdfast", TOPIC="orders", DEAD_TOPIC="orders.dead")
    printed = "".join(commands(line).out for line in lines)
    assert [
        each for each in ("nightly", "reminder", "billing", "a failed order") if each not in printed
    ] == []
    assert "a failed order" in (tmp_path / "orders.ndjson").read_text()
