"""`make kubernetes-test` touches only what it may. A script stands in for kubectl, and notes its calls."""

from __future__ import annotations

import asyncio
import json
import re
import subprocess

import msgspec
import pytest

from holdfast.chaos.checker.history import Outcome, Publish
from holdfast.chaos.kubernetes import load_pod, questions
from holdfast.chaos.kubernetes.__main__ import STEPS, fault_of, main
from holdfast.chaos.kubernetes.clients import Pauses, measure
from holdfast.chaos.kubernetes.kubectl import Kubectl, StepError
from holdfast.chaos.kubernetes.steps import Steps

STAND_IN = """#!/bin/sh
echo "$*" >> "$CALLS"
case "$*" in
  *" $FAILING "*) echo refused >&2; exit 1 ;;
  *nodeName*) printf node7 ;;
  *unschedulable*) printf "$CORDONED" ;;
  *status.phase*) printf "$PHASE" ;;
  *" logs load "*) echo "the clients' traceback" ;;
  *" exec load "*)
    # Each question's first connection ends as $BREAK says.
    asked="$CALLS.${9##*/}"
    [ -e "$asked" ] || { : > "$asked"; eval "$BREAK"; }
    case "$*" in
      *verdict) echo "$VERDICT" ;;
      *) echo '{"published": 9, "failed": 0, "publish": 0.25, "handler": 0.5}' ;;
    esac ;;
esac
"""
ARGUMENTS = ["--context", "trial", "--steps", "rollout,drain,lost-volume,vacuum,scale", "--drains", "1"]


def verdict(*violations):
    tally = {"acked": 45, "lost": len(violations), "duplicated": 0, "unknown": 0, "failed": 0}
    return json.dumps({"tally": tally, "violations": violations})


@pytest.fixture
def calls(tmp_path, monkeypatch):
    (tmp_path / "kubectl").write_text(STAND_IN)
    (tmp_path / "kubectl").chmod(0o755)
    (tmp_path / "calls").touch()
    variables = {"PATH": tmp_path, "CALLS": tmp_path / "calls", "FAILING": "nothing", "VERDICT": verdict()}
    for name, value in variables.items():
        monkeypatch.setenv(name, str(value))
    monkeypatch.setattr(load_pod, "_RETRY_SECONDS", 0)
    return lambda: (tmp_path / "calls").read_text().splitlines()


@pytest.mark.parametrize("arguments", [[], ["--context", ""], ["--context", " "]])
def test_the_cluster_must_be_named(calls, capsys, arguments):
    with pytest.raises(SystemExit, match="2"):
        main(arguments)
    assert "name the cluster" in capsys.readouterr().err
    assert calls() == []


def test_every_command_names_the_cluster_and_the_new_namespace(calls, capsys):
    assert main(ARGUMENTS) == 0
    namespace = re.fullmatch(r".* create namespace (holdfast-test-\w+)", calls()[0])[1]
    assert all(call.startswith(f"--context=trial --namespace={namespace} ") for call in calls())
    assert calls()[-1].endswith(f" delete namespace {namespace}")
    (drain,) = (call for call in calls() if " drain " in call)
    assert drain.endswith(f" drain node7 --ignore-daemonsets --pod-selector=holdfast-test={namespace}")
    assert calls()[calls().index(drain) + 1].endswith(" uncordon node7")
    assert not [call for call in calls() if ".default." in call or "kustomize/mine" in call]
    printed = capsys.readouterr().out
    assert printed.count("longest_publish_ms=250 longest_handler_ms=500") == len(STEPS) - 1


def test_a_failed_drain_is_undone(calls, monkeypatch):
    monkeypatch.setenv("FAILING", "drain")
    assert main(ARGUMENTS) == 1
    assert sum(call.endswith(" uncordon node7") for call in calls()) == 1
    assert " delete namespace " in calls()[-1]


def test_a_node_that_somebody_else_cordoned_is_left_alone(calls, monkeypatch, tmp_path):
    monkeypatch.setenv("CORDONED", "true")
    with pytest.raises(StepError, match="somebody else has cordoned node7"):
        Steps(Kubectl("trial"), tmp_path, "holdfast:local").drain()
    assert all(" get " in call for call in calls())


def test_a_namespace_that_it_could_not_create_is_not_deleted(calls, monkeypatch):
    monkeypatch.setenv("FAILING", "create namespace")
    assert main(ARGUMENTS) == 1
    assert len(calls()) == 1


def test_a_lost_record_fails_the_test(calls, monkeypatch, capsys):
    monkeypatch.setenv("VERDICT", verdict("lost-record: single0:3"))
    assert main(["--context", "trial", "--steps", "rollout"]) == 1
    assert "lost-record: single0:3" in capsys.readouterr().out


@pytest.mark.parametrize("disconnect", ["echo connection lost >&2; exit 1", "printf '{\"pub'; exit 0"])
def test_the_verdict_outlives_broken_connections(calls, monkeypatch, capsys, disconnect):
    monkeypatch.setenv("BREAK", disconnect)
    assert main(["--context", "trial", "--steps", "rollout"]) == 0
    asked = [call.rsplit("/", 1)[1] for call in calls() if " exec load " in call]
    assert asked == ["pauses-0", "pauses-0", "pauses-1", "pauses-1", "verdict", "verdict"]
    assert "acked=45 lost=0" in capsys.readouterr().out


@pytest.mark.parametrize(("phase", "reason"), [("Failed", "the clients' traceback"), ("Running", "refused")])
def test_a_missing_verdict_fails_the_test(calls, monkeypatch, capsys, phase, reason):
    monkeypatch.setenv("BREAK", 'case "$*" in *verdict) echo refused >&2; exit 1 ;; esac')
    monkeypatch.setenv("PHASE", phase)
    monkeypatch.setattr(load_pod, "_ASK_SECONDS", 0)
    assert main(["--context", "trial", "--steps", "rollout"]) == 1
    assert reason in capsys.readouterr().out.split("there is no verdict on lost records")[1]


@pytest.mark.parametrize("step", ["rollout", "vacuum"])
def test_an_unready_broker_stops_the_step_but_not_the_verdict(calls, monkeypatch, capsys, step):
    monkeypatch.setenv("FAILING", "cluster status")
    assert main(["--context", "trial", "--steps", step]) == 1
    assert not [call for call in calls() if " rollout restart " in call or " delete pod " in call]
    assert "acked=45 lost=0" in capsys.readouterr().out


async def test_a_repeated_question_gets_the_first_answer(tmp_path, monkeypatch):
    monkeypatch.setattr(questions, "FOLDER", tmp_path)
    with subprocess.Popen(questions.ask_command("pauses-0")) as disconnected:
        assert await questions.next_question() == "pauses-0"
        disconnected.kill()
    questions.answer("pauses-0", Pauses(9, 0, 0.25, 0.5))
    printed = await asyncio.to_thread(subprocess.check_output, questions.ask_command("pauses-0"))
    assert msgspec.json.decode(printed, type=Pauses) == Pauses(9, 0, 0.25, 0.5)
    (tmp_path / "verdict.question").touch()
    assert await questions.next_question() == questions.VERDICT


def test_pauses_count_records_that_still_wait():
    def publish(value, **answer):
        return Publish(client="c", producer="c", sequence=0, topic="t", value=value, started=1.0, **answer)

    acked = [publish(value, ended=1.5, outcome=Outcome.OK) for value in "ab"]
    assert measure(acked, {"a": 2.0, "b": 3.0}, now=9.0) == Pauses(2, 0, 0.5, 2.0)
    assert measure([*acked, publish("c")], {"a": 2.0}, now=9.0) == Pauses(3, 1, 8.0, 8.0)


@pytest.mark.parametrize(
    "pauses", [Pauses(0, 0, 0, 0), Pauses(9, 1, 0, 0), Pauses(9, 0, 1.1, 1.1), Pauses(9, 0, 0, 3.1)]
)
def test_a_pause_or_a_failed_publish_fails_a_rollout(pauses):
    assert fault_of("rollout", pauses)
    assert not fault_of("rollout", Pauses(9, 0, 1.0, 3.0))
