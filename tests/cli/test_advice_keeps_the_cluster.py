"""A printed command acts on the cluster and the object that the user was working on."""

import json
import logging
import shlex
from contextvars import copy_context

import pytest
from hypothesis import given
from hypothesis import strategies as st

import holdfast
from holdfast.cli.framework import session
from holdfast.cli.output import printing
from holdfast.contexts.target import LAUNCHER, PROJECT, Target
from holdfast.errors import FailedPreconditionError
from holdfast.rpc.access import policy
from holdfast.testing import embedded_broker_sync
from holdfast.text.advice_log import advice_logger, logging_for
from holdfast.text.printed_commands import find_commands
from holdfast.text.shell import command, quoted
from tests.support.advice import printed_commands

#: A user's text that looks like advice.
OWN = "run: holdfast topic list"


@pytest.fixture
def run(commands, tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    for name in "HOLDFAST_CONTEXT", "HOLDFAST_ENDPOINTS":
        monkeypatch.delenv(name, raising=False)
    commands("context add staging --endpoint staging.invalid:7450")
    commands.bus.create_topic("orders", protected=True)
    return commands


def refusal(run, monkeypatch, message, line="topic list --context staging"):
    """Return what a command prints if a broker refuses it with this message."""

    def refuse(*_):
        raise FailedPreconditionError(message)

    monkeypatch.setattr(session, "with_client", refuse)
    printed = run(line, status=1).err
    return printed.removeprefix("holdfast: ").removesuffix(" [FAILED_PRECONDITION]\n")


@pytest.mark.parametrize(
    ("line", "variables", "ending"),
    [
        ("{}", {}, ""),
        ("{} --context staging", {}, " --context staging"),
        ("--context staging {}", {}, " --context staging"),
        ("{} -e a:1,b:2", {}, " --endpoint a:1,b:2"),
        ("{} -e '[::1]:1' --context staging", {}, " --context staging --endpoint '[::1]:1'"),
        ("{}", {"CONTEXT": "staging"}, " --context staging"),
        ("{}", {"ENDPOINTS": "a:1", "TOKEN": "a-secret"}, " --endpoint a:1"),
        ("{}", {"ENDPOINTS": "a:1", "CONTEXT": "staging"}, " --context staging --endpoint a:1"),
        ("{} --context staging", {"ENDPOINTS": "a:1", "CONTEXT": "other"}, " --context staging"),
    ],
)
def test_advice_ends_with_the_way_that_the_user_chose(run, monkeypatch, line, variables, ending):
    for name, value in variables.items():
        monkeypatch.setenv(f"HOLDFAST_{name}", value)
    refused = run(line.format("topic delete orders --yes"), status=1).err
    assert f"`holdfast topic update orders --no-protected{ending}`" in refused
    assert f"  undo: holdfast topic delete orders{ending}\n" in run(line.format("changes orders")).out


@pytest.mark.parametrize(
    "message",
    [
        "no route 'a'; `holdfast route list^` shows the routes",
        "not allowed: holdfast auth allow shop consume 'a; b.*'^",
        "it waits (holdfast group retries g --replay fix^), or not",
        "run: holdfast cluster upgrade^. Then wait",
        "holdfast group describe g^, and holdfast doctor^; both say why",
        "holdfast auth token create shop^ > token",
        "holdfast group seek --to earliest^ -- -g",
        "`holdfast backup ../backups --full^` or `holdfast backup .^`",
        "`holdfast export t --endpoint ADDRESS^`",
        "`holdfast topic list --context other`",
        "only `holdfast route seek` copies them, and `holdfast repartition` or `holdfast backup` do not",
        "run `holdfast recover DIR`, `holdfast serve` or `holdfast context add NAME --endpoint a:1`",
        "the brokers' key 'holdfast doctor' and the value \"it's `holdfast doctor`\" stay: holdfast doctor^",
        "the cluster holdfast is full; see `holdfast teleport now` of a later release",
    ],
)
def test_a_command_of_any_broker_gets_the_context_where_it_ends(run, monkeypatch, message):
    assert refusal(run, monkeypatch, message.replace("^", "")) == message.replace("^", " --context staging")


def test_a_command_that_names_another_broker_keeps_it(run, monkeypatch):
    message = "holdfast export t --endpoint ADDRESS"
    assert refusal(run, monkeypatch, message, "topic list --endpoint a:1") == message


def test_a_command_of_any_broker_keeps_the_replay(run, monkeypatch):
    message = "see holdfast group retries g{}, and holdfast group describe g"
    line = "group retry g 't[0]@1' --replay fix"
    for worded in "", " --replay fix":
        assert refusal(run, monkeypatch, message.format(worded), line) == message.format(" --replay fix")


@given(
    st.lists(st.text("a-.,:;?'\"`() \\$\n/é"), max_size=3), st.sampled_from(["", ".", "; a", ", a", ") a"])
)
def test_the_end_of_a_built_command_is_found(arguments, rest):
    built = command("publish", *arguments)
    (found,) = find_commands(f"the group's cure: {built}{rest}")
    assert " ".join(["holdfast", *found.words]) == built or (rest == "." and built[-1] in "./")


def test_json_and_python_keep_their_text(run):
    listed = json.loads(run("changes orders --json --context staging").out)["changes"][0]
    assert listed["undo"][-1] == run.bus.changes("orders")[0].undo[-1] == "holdfast topic delete orders"
    refused = run("topic delete orders --yes --json --context staging", status=1).err
    assert "--no-protected`" in json.loads(refused.splitlines()[-1])["error"]["message"]


def test_a_note_beside_json_has_the_context(run):
    run("group create billing --topic orders")
    run.bus.publish("orders", b"1")
    printed = run("group restore billing 'orders[0]@0' --json --context staging")
    assert printed.err.endswith("holdfast group retry billing PLACE --context staging\n")


def test_the_question_names_the_cluster_and_the_context(run):
    run.bus.create_topic("old")
    (question,) = run("topic delete old --context staging", answer=False, status=1).questions
    assert " at staging.invalid:7450 (context staging): " in question.partition("In cluster ")[2]


def test_advice_under_manage_py_begins_with_it(run, monkeypatch):
    def in_project():
        PROJECT.set(Target(endpoints="project.invalid:7450"))
        LAUNCHER.set((["python", "manage.py", "holdfast"], ["--settings", "shop.staging"]))
        return run("changes orders").out

    monkeypatch.setenv("HOLDFAST_ENDPOINTS", "ignored.invalid:1")
    undo = "undo: python manage.py holdfast topic delete orders --settings shop.staging\n"
    assert undo in copy_context().run(in_project)


def test_a_terminal_never_wraps_a_command(run, monkeypatch):
    monkeypatch.setattr(printing, "width_of", lambda _: 30)
    refused = run("topic delete orders --yes --context staging", status=1).err
    assert "`holdfast topic update orders --no-protected --context staging`" in refused.splitlines()


def test_the_records_and_errors_of_users_stay_as_they_are(run):
    bus = run.bus
    bus.create_topic("dead")
    bus.publish("orders", OWN.encode(), key=OWN)
    bus.set_schedule("tick", "dead", OWN.encode(), every="30d")

    @bus.subscriber("orders", group="retrying", retry=holdfast.Retry(initial=10, maximum=10))
    async def fail(_: bytes):
        raise ValueError(OWN)

    @bus.subscriber("orders", group="rejecting", dead_letter="dead")
    async def reject(_: bytes):
        raise holdfast.RejectRecord(OWN)

    run.test.advance(120)
    for line in (
        "replay orders",
        "where 'orders[0]@0'",
        "group retries retrying",
        "group describe retrying",
        "dead-letter list dead",
        "schedule describe tick",
        "route test orders --where true",
    ):
        printed = run(f"{line} --context staging")
        assert "topic list --context" not in printed.out + printed.err, line
        assert OWN in printed.out or line.startswith(("route", "group describe")), line
    found = run("doctor --context staging", status=3).out
    assert OWN in found
    assert "topic list --context" not in found
    assert "next: holdfast group retries retrying --context staging\n" in found


def test_the_hint_for_a_replayed_record_acts_on_the_replay(run):
    run.bus.publish("orders", b"1")

    @run.bus.subscriber("orders", group="billing", on_replay="run")
    async def park_replayed(_: bytes, record: holdfast.Record):
        if record.replay:
            raise holdfast.ParkRecord

    run.test.settle()
    run.bus.start_replay("fix", "billing", start="earliest")
    run.test.advance(5)
    hint = run("group retries billing --replay fix --context staging").err.rpartition(": ")[2]
    assert shlex.split(hint)[-5:] == ["orders[0]@0", "--replay", "fix", "--context", "staging"]
    run(hint.replace(" retry ", " discard ") + " --yes")
    assert run.bus.retries("billing", replay="fix") == []


def test_a_workers_advice_names_its_cluster(caplog):
    logger = advice_logger("holdfast.test_advice")
    caplog.set_level(logging.INFO)
    with logging_for(["a:1", "b:2"]):
        logger.info("100%% of %s: holdfast topic create %s", "it", quoted("a b"))
        logger.info("no advice")
    assert caplog.messages == ["cluster at a:1,b:2: 100% of it: holdfast topic create 'a b'", "no advice"]


@pytest.mark.parametrize(
    "options",
    ["", " --workers 3", " --reload", " --workers 2 --grace 0.5 --health :8080 --log-level debug --json"],
)
@pytest.mark.parametrize(
    ("line", "variables"),
    [
        ("run missing:bus --endpoint a:1,b:2", "HOLDFAST_ENDPOINTS=a:1,b:2"),
        ("run missing:bus --context staging -e a:1", "HOLDFAST_CONTEXT=staging HOLDFAST_ENDPOINTS=a:1"),
    ],
)
def test_run_names_the_variable_that_chooses_a_workers_cluster(run, line, variables, options):
    printed = run(line + options, status=2)
    assert f"`{variables} holdfast run missing:bus{options}`" in printed.out + printed.err


def test_run_warns_that_it_ignores_a_context(run):
    line = "run missing:bus --workers 2 --reload --grace 60"
    assert f"`HOLDFAST_CONTEXT=staging holdfast {line}`" in run(f"--context staging {line}", status=2).err


@pytest.mark.parametrize("line", ["create h -t orders", "update g"])
def test_a_refused_setting_is_named_by_its_option(run, line):
    run("group create g -t orders")
    refused = run(f"group {line} --attempts 3", status=1).err
    assert "--dead-letter is missing: that is where records go after --attempts" in refused


def test_the_refusal_of_a_protected_topic_says_how_to_protect_it_again(run):
    change = "topic update orders --retention 1h --yes"
    lift, protect = printed_commands(run(change, status=1), "topic update")
    for line in lift, change, protect:
        run(line)
    topic = run.bus.topic("orders")
    assert (topic.protected, topic.retention_ms) == (True, 3_600_000)


@pytest.mark.parametrize("need", [policy.Need("publish", "topic", "orders"), policy.SOME_GRANT])
@pytest.mark.parametrize(
    ("way", "ending"), [("--context staging", "--context ADMIN_CONTEXT"), ("-e a:1", "--endpoint a:1")]
)
def test_advice_for_an_administrator_lacks_the_refused_context(run, monkeypatch, need, way, ending):
    message = policy.refusal("billing", need).message
    assert refusal(run, monkeypatch, message, f"topic list {way}") == f"{message} {ending}"


@pytest.mark.parametrize(("address", "ending"), [(None, "--context staging"), ("a:1", "--endpoint a:1")])
def test_the_last_line_of_a_worker_names_the_cluster_of_its_program(run, monkeypatch, address, ending):
    def fail(load, *_, **__):
        load()
        raise FailedPreconditionError("holdfast group delete billing")

    monkeypatch.setenv("HOLDFAST_CONTEXT", "staging")
    monkeypatch.setattr("holdfast.cli.commands.worker.load_client", lambda _: holdfast.connect(address))
    monkeypatch.setattr("holdfast.integrations.running.command.run_worker", fail)
    assert f"holdfast group delete billing {ending} [" in run("run app:bus", status=1).err


def test_vacuum_keeps_the_context_of_the_environment(run, monkeypatch, tmp_path):
    with embedded_broker_sync(tmp_path / "data"):
        pass
    monkeypatch.setenv("HOLDFAST_CONTEXT", "staging")
    assert "`holdfast cluster status --context staging`" in run(f"vacuum --data-dir {tmp_path}/data").err


@pytest.mark.parametrize("dead_letter", [None, "dead"])
def test_retries_offer_a_dead_letter_only_to_a_group_that_has_such_a_topic(run, dead_letter):
    @run.bus.subscriber("orders", group="billing", dead_letter=dead_letter)
    async def park(_: bytes):
        raise holdfast.ParkRecord

    run.bus.publish("orders", b"1")
    run.test.settle()
    assert ("put dead-letter" in run("group retries billing").err) == bool(dead_letter)


@pytest.mark.parametrize(
    ("keys", "count"),
    [
        ("abc", "3 stuck keys"),
        ("aab", "3 stuck records, with 2 keys"),
        ([None, None], "2 stuck records"),
        ([str(n) for n in range(101)], "101 stuck records, with at least 100 keys"),
    ],
)
def test_doctor_counts_the_stuck_keys_of_a_group(run, keys, count):
    @run.bus.subscriber("orders", group="billing", ordering="none")
    async def fail(_: bytes):
        raise holdfast.ParkRecord

    for key in keys:
        run.bus.publish("orders", b"1", key=key)
    run.test.advance(120)
    assert f"(one of {count})" in run("doctor", status=3).out
