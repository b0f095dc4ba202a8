"""What ``holdfast group describe`` says of a group that is behind."""

from __future__ import annotations

import json

import pytest

from holdfast import GroupDefinition
from holdfast.cli.output.group_diagnosis import as_dict
from holdfast.client.model.group_diagnosis import GroupDiagnosis, from_diagnosis
from holdfast.text.diagnoses import explain
from holdfast.v1 import bus_pb2, groups_pb2

TENANTS = GroupDefinition(topics=["t"], ordering="key", fair_by="customer")


def found(bottleneck: str, **fields: object) -> GroupDiagnosis:
    number = groups_pb2.Bottleneck.Value(f"BOTTLENECK_{bottleneck}")
    message = groups_pb2.Diagnosis(bottleneck=number, lag=1_208, waiting=1_200, handlers=8, busy=8, **fields)
    return from_diagnosis("billing", message)


@pytest.mark.parametrize(
    ("diagnosis", "words"),
    [
        (found("NONE"), "No record waits for a worker."),
        (
            found("LEADER"),
            "1,200 records wait, and the leader cannot keep up. More workers would not help. To see the "
            "busiest groups, run `holdfast doctor`.",
        ),
        (found("NO_MEMBERS"), "1,200 records wait, and the group has no members. Start a worker."),
        (
            found("NO_MEMBERS", seconds_since_crash=15),
            "1,200 records wait, and the group has no members. A worker died 15 s ago. Look for the cause in "
            "the worker's log, and check that the worker is restarted.",
        ),
        (
            found("WORKERS", records_per_second=1.7, seconds_per_record=4.765),
            "1,200 records wait, because the workers are busy (8 of 8 slots). The group handles 1.7 records "
            "a second, and each takes about 5 s. The present backlog needs about 12 min. More workers would "
            "help.",
        ),
        (
            found("WORKERS", name=b"acme", held_up=900),
            "1,200 records wait, because the workers are busy (8 of 8 slots). Most of these records belong "
            "to tenant acme. More workers would help.",
        ),
        (
            found("KEY", name=b"a\x1b[2J", held_up=900, records_per_second=20, seconds_per_record=0.4),
            r"1,200 records wait. About 900 of them have key a\x1b[2J, and must run one at a time. The group "
            "handles 20 records a second, and each takes about 400 ms. The present backlog needs about 6 "
            "min. More workers would not help. Make the handler faster, or spread the records over more "
            "keys.",
        ),
        (
            found("TENANT_LIMIT", name=b"", held_up=900),
            "900 records wait for the limits of the unnamed tenant (no header customer). More workers would "
            "not help. To go faster, raise the group's `tenant_rate` or `tenant_concurrency`.",
        ),
        (
            found("RECORD", held_up=1, place=groups_pb2.RetryPlace(topic="orders", partition=3, offset=17)),
            "The record orders[3]@17 has failed, is parked or is slow. At least 1 record waits. More workers "
            "would not help. To see the errors, run `holdfast group retries billing`.",
        ),
    ],
    ids=lambda it: it.bottleneck if isinstance(it, GroupDiagnosis) else "",
)
def test_in_words(diagnosis: GroupDiagnosis, words: str) -> None:
    assert diagnosis.in_words(TENANTS) == words


@pytest.mark.parametrize(
    ("diagnosis", "severity"),
    [
        (found("NONE", seconds_since_crash=1), "good"),
        (found("WORKERS", overdue_seconds=59), "wait"),
        (found("RATE_LIMIT"), "wait"),
        (found("POSTPONING", postponed_share=1, overdue_seconds=600), "wait"),
        (found("WORKERS", overdue_seconds=60), "warn"),
        (found("NONE", stuck=1), "warn"),
        (found("POSTPONING", postponed_share=1, stuck=1), "warn"),
        (found("RESTING", postponed_share=1, open_breakers=1), "warn"),
        (found("RECORD", status="RECORD_STATUS_STUCK", stuck=1, records_per_second=5), "warn"),
        (found("WORKERS", stalled_members=["a"], members=2), "warn"),
        (found("WORKERS", stalled_members=["a"], members=1), "bad"),
        (found("RECORD", status="RECORD_STATUS_STUCK", stuck=1), "bad"),
        (found("RESTING", open_breakers=1), "bad"),
        (found("NO_MEMBERS"), "bad"),
        (found("DELIVERY", suspects=1, seconds_since_crash=1), "bad"),
    ],
)
def test_severity(diagnosis: GroupDiagnosis, severity: str) -> None:
    assert explain(diagnosis).severity == severity


@pytest.mark.parametrize("number", groups_pb2.Bottleneck.values())
def test_every_cause_has_words(number: int) -> None:
    message = groups_pb2.Diagnosis(bottleneck=number, lag=9, waiting=7)  # type: ignore[arg-type]
    diagnosis = from_diagnosis("billing", message)
    assert (diagnosis.bottleneck == "unknown") is (number == 0)
    assert diagnosis.in_words(None)
    assert json.loads(json.dumps(as_dict(diagnosis)))["bottleneck"] == diagnosis.bottleneck


def test_a_rate_limit_that_is_set_is_not_advised_again() -> None:
    postponing = found("POSTPONING", postponed_share=1)
    assert "set the group's `rate_limit`" in postponing.in_words(TENANTS)
    limited = postponing.in_words(GroupDefinition(topics=["t"], rate_limit=100))
    assert limited.endswith("its quota is below the group's `rate_limit`, so lower that.")


@pytest.mark.parametrize("number", {*bus_pb2.PauseReason.values()} - {bus_pb2.PAUSE_REASON_BY_CLIENT})
def test_every_reason_of_a_stop_has_words(number: int) -> None:
    stop = {"reason": number, "partitions": 2, "place": {"topic": "t", "partition": 1, "offset": 5}}
    diagnosis = found("RECORD", stops=[stop])
    assert "2 partitions have stopped, such as t[1], " in diagnosis.in_words()
    assert ("later release" in diagnosis.in_words()) is (number == 0)
    assert as_dict(diagnosis)["stops"][0]["place"] == stop["place"]


def test_a_cause_of_a_later_release() -> None:
    message = groups_pb2.Diagnosis(waiting=7)
    message.MergeFromString(b"\x08\x63")
    assert from_diagnosis("billing", message).bottleneck == "unknown"
