"""The examples in the help of everyday commands work on a broker."""

import json
import shlex

import pytest

from holdfast.cli.framework.addressing import resolve
from holdfast.cli.framework.help_pages import examples
from holdfast.cli.run import command_tree
from tests.support.steady_machine import OF_THE_MACHINE


@pytest.mark.release
def test_the_examples_do_what_they_show(alone, tmp_path):
    def follow(name, *more, status=0):
        command, _ = resolve(command_tree(), name.split())
        lines = [shlex.split(line)[1:] for line in examples(command.help)]
        return [alone(*line, *more, status=status).stdout for line in lines]

    follow("topic create")
    assert "90d" in follow("topic update")[0]
    (tmp_path / "orders.csv").write_text("customer,item\nbob,lamp\n")
    follow("publish")
    assert [text.count("\n") for text in follow("replay")] == [2, 1, 1]
    assert [text.count("\n") for text in follow("consume")] == [2, 1]
    alone("publish", "orders", *map(str, range(18)), "--partition", "0")
    by_key, by_place = follow("where")
    assert "900" in by_key
    assert "orders[0]@17" in by_place

    alone("topic", "create", "orders.dead")
    alone("group", "create", "billing", "--topic", "orders")
    follow("group update")
    assert "orders.dead" in follow("group describe")[0]
    follow("group seek", "--yes")
    follow("cluster status")
    _, report = follow("doctor", status=(0, 3))
    assert {each["kind"] for each in json.loads(report)["findings"]} <= OF_THE_MACHINE

    facts = {"group": "billing", "topic": "orders", "partition": "0", "offset": "0", "attempts": "5"}
    facts["errors"] = json.dumps([[1_700_000_000_000_000, "TimeoutError"]])
    headers = [f"--header=holdfast-dead-{name}={value}" for name, value in facts.items()]
    alone("publish", "orders.dead", "failed order", *headers)
    assert "failed order" in follow("dead-letter list")[0]
    follow("dead-letter redrive")
    assert "failed order" in alone("replay", "orders", "--last", "1").stdout
