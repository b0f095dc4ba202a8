"""The printed undo of a topic's change removes only the records that it announces, under traffic."""

from tests.support.advice import printed_commands


def test_the_undo_of_a_shorter_retention_keeps_all_records(advice):
    advice.topics("orders", busy=["orders"])
    advice.wait()
    advice.run("topic update orders --retention 1h --yes")
    advice.follow(printed_commands(advice.run("changes orders -n 1"), "topic"))
    advice.wait(2 * 3600)
    assert advice.stored("orders") == advice.count("orders")


def test_the_undo_of_a_new_topic_deletes_only_that_topic(advice):
    advice.topics("orders", busy=["orders"])
    advice.run("topic create orders.typo --protected")
    advice.publish("orders.typo")
    advice.follow(printed_commands(advice.run("changes orders.typo"), "topic"))
    assert [each.name for each in advice.bus.topics()] == ["orders"]
    assert advice.stored("orders") == advice.count("orders")
