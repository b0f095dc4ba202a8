"""The console and the commands name a task, count its waiting retries, and lead to its cancellation."""

import json

import pytest

from holdfast import Nack
from holdfast.operations import delayed_of_group
from holdfast.text.task_calls import task_in
from tests.support.advice import printed_commands
from tests.support.console import shown_page, words

QUEUE = "celery.mail"
FIRST = {"topic": QUEUE, "partition": 0, "offset": 0}
SECRET = "hunter2"
CALL = "mail.send ('ada', '<b>***')"
WARNING = "Celery is not told"


def celery(**headers):
    given = {"task": "mail.send", "argsrepr": "('ada', '<b>***')", "kwargsrepr": "{}", "retries": 0} | headers
    return json.dumps({"body": json.dumps([["ada", SECRET], {}]), "headers": given, "properties": {}})


def django(*args, **kwargs):
    return json.dumps({"id": "1", "task": "shop.tasks.greet", "args": args, "kwargs": kwargs})


@pytest.fixture
def shop(advice):
    advice.topics(QUEUE, "dead", partitions=1)
    advice.run(f"group create {QUEUE} -t {QUEUE} --ordering none --dead-letter dead")
    return advice


def delay(shop, values):
    with shop.bus.transaction() as transaction:
        for number, value in enumerate(values):
            transaction.publish_later(QUEUE, value, f"id-{number}", delay=900, name=f"name-{number}")


@pytest.mark.parametrize(
    ("value", "line"),
    [
        (celery(), CALL),
        (celery(argsrepr="()", kwargsrepr="{'to': 1}", retries=4), "mail.send {'to': 1}, retry 4"),
        (celery(argsrepr=None, kwargsrepr=None, retries=None), "mail.send"),
        (celery(argsrepr="x" * 5_000), f"mail.send {'x' * 1_000}…"),
        (celery(weight=float("nan")), "Celery task with unreadable headers"),
        (celery(argsrepr=[1]), "Celery task with unreadable headers"),
        (django("Zoë", loud=True), "shop.tasks.greet ['Zoë'] {'loud': True}"),
        (django("x" * 5_000), f'shop.tasks.greet ["{"x" * 997}…'),
        ('{"id": "1", "task": "wash", "args": [], "kwargs": {}, "owner": "ada"}', None),
        ('{"task": "wash"}', None),
        ('{"task": 1, "body": ' + "[" * 100_000, None),
    ],
    ids=lambda each: str(each)[-20:],
)
def test_a_task_is_described_by_its_name_and_arguments(value, line):
    task = task_in(value.encode())
    assert (task and task.in_words()) == line


def test_no_list_and_no_question_shows_the_body_of_a_celery_task(shop):
    delay(shop, [celery()])
    for kind in ("park", "reject"):
        shop.bus.publish(QUEUE, celery(), "id")
        (found,) = shop.bus.receive(QUEUE, 1, wait=0)
        shop.bus.settle(nacks=[Nack(found.token, "down", kind)])
    pages = [
        shown_page(shop, path) for path in (f"/topics/{QUEUE}", f"/groups/{QUEUE}", "/dead-letters/dead")
    ]
    pages += [shown_page(shop, "/routing/timers"), shown_page(shop, "/dead-letters/dead/discard")]
    questions = [
        shown_page(shop, f"/groups/{QUEUE}/stuck/discard", **FIRST),
        shown_page(shop, f"/groups/{QUEUE}/parked", discard=1, **FIRST),
        shown_page(shop, f"/groups/{QUEUE}/errors/discard", last_error="down"),
        shown_page(shop, "/routing/timers/cancel", topic=QUEUE, name="name-0"),
    ]
    for page in pages + questions:
        assert CALL in words(page)
        assert (SECRET in page, "<b>" in page, WARNING in page) == (False, False, page in questions)
    assert WARNING not in shown_page(shop, f"/groups/{QUEUE}/stuck/retry", **FIRST)
    listed = shop.run(f"delayed list {QUEUE}").out
    assert (CALL in listed, SECRET in listed) == (True, False)
    assert shop.run(f"where {QUEUE} --key id --since earliest").out.count(CALL) == 2


def test_a_queued_job_can_be_cancelled_from_its_page_until_it_is_settled(shop):
    shop.bus.publish(QUEUE, django("Ada"), "id")
    link = f"/groups/{QUEUE}/stuck/discard?topic={QUEUE}&amp;partition=0&amp;offset=0&amp;cancel=1"
    assert link in shown_page(shop, f"/topics/{QUEUE}/0/0/trail")
    assert link in shown_page(shop, f"/topics/{QUEUE}/search", key="id")
    question = shown_page(shop, f"/groups/{QUEUE}/stuck/discard", cancel=1, **FIRST)
    assert ("Cancel the record?" in question, "Discard" in question) == (True, False)
    assert ("shop.tasks.greet ['Ada']" in words(question), WARNING in question) == (True, False)
    shop.bus.discard_record(QUEUE, f"{QUEUE}[0]@0")
    assert "Cancel" not in shown_page(shop, f"/topics/{QUEUE}/0/0/trail")
    gone = shown_page(shop, "/routing/timers/cancel", topic=QUEUE, name="id")
    assert "No such record waits now" in gone


def test_the_pages_and_the_command_count_waiting_retries_and_lead_to_them(shop):
    assert "Delayed records" not in shown_page(shop, f"/groups/{QUEUE}")
    assert shop.run(f"group retries {QUEUE}").err == f"no records of {QUEUE} wait\n"
    delay(shop, [celery(retries=4)] * 137 + [celery(), "a reminder"])
    sentence = f"139 delayed records wait for {QUEUE}, of which 137 are retries of Celery tasks"
    page = shown_page(shop, f"/groups/{QUEUE}")
    assert sentence in words(page)
    assert "Retries 137 " in words(page)
    assert "No record waits for a retry" not in page
    assert f"/routing/timers?topic={QUEUE}#delayed" in page
    for path in ("/", "/groups"):
        assert "137 retrying" in shown_page(shop, path)
    printed = shop.run(f"group retries {QUEUE}")
    assert sentence in printed.err
    (listing,) = printed_commands(printed, "delayed list")
    assert shop.run(listing).out.count("retry 4") == 137
    assert shop.run(f"group retries {QUEUE} --json")[:2] == ("", printed.err.partition("\n")[2])
    assert "delayed" not in shop.run(f"group retries {QUEUE} --parked").err


@pytest.mark.parametrize(("limit", "value", "count"), [("MAX_PER_TOPIC", 30, 30), ("MAX_BYTES", 1_000, 10)])
def test_a_count_that_meets_its_limit_says_so(shop, monkeypatch, limit, value, count):
    monkeypatch.setattr(delayed_of_group, limit, value)
    delay(shop, ["x" * 100] * 40)
    assert f"At least {count} delayed records wait" in shown_page(shop, f"/groups/{QUEUE}")


def test_a_page_names_the_topics_that_it_has_not_counted_and_the_command_counts_all(advice):
    advice.topics(*(f"t{number:02}" for number in range(22)), partitions=1)
    advice.run("group create all --pattern 't*'")
    advice.bus.publish_later("t21", "x", delay=900)
    assert "of 2 topics, from t20 on, are not fully counted" in shown_page(advice, "/groups/all")
    assert "1 delayed record waits for t21" in advice.run("group retries all").err
