"""What ``holdfast group describe`` says of a group that is behind."""

from __future__ import annotations

import json

import pytest

from holdfast import GroupDefinition
from holdfast.cli.output.group_diagnosis import as_dict
from holdfast.client.model.group_diagnosis import GroupDiagnosis, from_diagnosis
from holdfast.v1 import groups_pb2

TENANTS = GroupDefinition(topics=["t"], ordering="key", fair_by="customer")


def found(bottleneck: str, **fields: object) -> GroupDiagnosis:
    number = groups_pb2.Bottleneck.Value(f"BOTTLENECK_{bottleneck}")
    message = groups_pb2.Diagnosis(bottleneck=number, lag=1_208, waiting=1_200, handlers=8, busy=8, **fields)
    return from_diagnosis("billing", message)


@pytest.mark.parametrize(
    ("diagnosis", "words"),
    [
        (found("NONE"), "no record waits for a worker"),
        (
            found("LEADER"),
            "more workers would not help: 1,200 records wait, and the leader cannot keep up; "
            "`holdfast doctor` names the busiest groups",
        ),
        (found("NO_MEMBERS"), "1,200 records wait, and the group has no members: start a worker"),
        (
            found("WORKERS", records_per_second=20, seconds_per_record=0.4),
            "more workers would help: all are busy (8 of 8 slots), and 1,200 records wait; 20 records are "
            "handled in a second, 400ms for each: 60 s for those that are there",
        ),
        (
            found("WORKERS", name=b"acme", held_up=900),
            "more workers would help: all are busy (8 of 8 slots), and 1,200 records wait, most of them "
            "of tenant acme",
        ),
        (
            found("KEY", name=b"a\x1b[2J", held_up=900),
            r"more workers would not help: of 1,200 records about 900 are of key a\x1b[2J, and are handled "
            "one after the other",
        ),
        (
            found("KEY", name=b"acme", held_up=900, records_per_second=20, seconds_per_record=0.4),
            "more workers would not help: of 1,200 records about 900 are of key acme, and are handled one "
            "after the other; 20 records are handled in a second, 400ms for each: 6 min for "
            "those that are there",
        ),
        (
            found("TENANT_LIMIT", name=b"", held_up=900),
            "more workers would not help: 900 records of no tenant (without header customer) wait for the "
            "group's limits",
        ),
        (
            found("RECORD", held_up=1, place=groups_pb2.RetryPlace(topic="orders", partition=3, offset=17)),
            "more workers would not help: 1 record or more wait for orders[3]@17, which failed, is parked or "
            "takes long; see holdfast group retries billing",
        ),
    ],
    ids=lambda it: it.bottleneck if isinstance(it, GroupDiagnosis) else "",
)
def test_in_words(diagnosis: GroupDiagnosis, words: str) -> None:
    assert diagnosis.in_words(TENANTS) == words


@pytest.mark.parametrize("number", groups_pb2.Bottleneck.values())
def test_every_cause_has_words(number: int) -> None:
    message = groups_pb2.Diagnosis(bottleneck=number, lag=9, waiting=7)  # type: ignore[arg-type]
    diagnosis = from_diagnosis("billing", message)
    assert (diagnosis.bottleneck == "unknown") is (number == 0)
    assert diagnosis.in_words(None)
    assert json.loads(json.dumps(as_dict(diagnosis)))["bottleneck"] == diagnosis.bottleneck


def test_a_cause_of_a_later_release() -> None:
    message = groups_pb2.Diagnosis(waiting=7)
    message.MergeFromString(b"\x08\x63")
    assert from_diagnosis("billing", message).bottleneck == "unknown"
