"""The examples in the help of everyday commands work on a broker."""

import json
import shlex

import pytest

from holdfast.cli.framework.addressing import resolve
from holdfast.cli.framework.help_pages import examples
from holdfast.cli.run import command_tree
from tests.support.answering import answering
from tests.support.steady_machine import OF_THE_MACHINE


def debit(order: dict) -> dict:
    return {"left": 100 - order["cents"]}


@pytest.mark.release
def test_the_examples_do_what_they_show(holdfast, endpoint, tmp_path):
    def follow(name, *more, status=0):
        command, _ = resolve(command_tree(), name.split())
        lines = [shlex.split(line)[1:] for line in examples(command.help)]
        return [holdfast(*line, *more, status=status).stdout for line in lines]

    follow("topic create")
    assert "90d" in follow("topic update")[0]
    (tmp_path / "orders.csv").write_text("customer,item\nbob,lamp\n")
    with answering(endpoint, "wallet.debit", debit):
        assert json.loads(follow("publish")[-1]) == {"left": 30}
    assert [text.count("\n") for text in follow("replay")] == [2, 1, 1]
    assert [text.count("\n") for text in follow("consume")] == [2, 1]
    holdfast("publish", "orders", *map(str, range(18)), "--partition", "0")
    by_key, by_place = follow("where")
    assert "900" in by_key
    assert "orders[0]@17" in by_place

    holdfast("topic", "create", "orders.dead")
    holdfast("group", "create", "billing", "--topic", "orders")
    follow("group update")
    assert "orders.dead" in follow("group describe")[0]
    follow("group seek", "--yes")
    follow("cluster status")
    _, report = follow("doctor", status=(0, 3))
    assert {each["kind"] for each in json.loads(report)["findings"]} <= OF_THE_MACHINE

    facts = {"group": "billing", "topic": "orders", "partition": "0", "offset": "0", "attempts": "5"}
    facts["errors"] = json.dumps([[1_700_000_000_000_000, "TimeoutError"]])
    headers = [f"--header=holdfast-dead-{name}={value}" for name, value in facts.items()]
    holdfast("publish", "orders.dead", "failed order", *headers)
    assert "failed order" in follow("dead-letter list")[0]
    follow("dead-letter redrive")
    assert "failed order" in holdfast("replay", "orders", "--last", "1").stdout
