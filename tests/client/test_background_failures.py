"""What fails while no caller waits for it is logged at once."""

import asyncio

import pytest

import holdfast
from holdfast.client.publishing.failed_sends import FailedSends
from holdfast.client.transport.connection import Connection
from holdfast.errors import PermissionDeniedError, UnknownTopicError
from tests.support.fake_bus import FakeCluster
from tests.support.waiting import eventually


def errors(caplog):
    return [each.getMessage() for each in caplog.records if each.levelname == "ERROR"]


async def test_a_failed_send_is_logged_before_any_flush(client, test, caplog):
    client.send("misspelt", "x")
    await test.settle()
    (line,) = errors(caplog)
    assert line.startswith("a send to topic misspelt has failed: ")
    with pytest.raises(UnknownTopicError):
        await client.flush()


async def test_a_failed_publish_is_left_to_its_caller(client, test, caplog):
    with pytest.raises(UnknownTopicError):
        await client.publish("misspelt", "x")
    assert errors(caplog) == []


def test_a_flood_of_failed_sends_is_counted(caplog):
    sends = FailedSends()
    for now in [0.0] * 25 + [61.0]:
        sends.log("t", ValueError("no"), now)
    assert len(errors(caplog)) == 11
    assert errors(caplog)[9].endswith("further failures are only counted for up to a minute")
    assert errors(caplog)[10].endswith("(failures not logged since the last line: 15)")


async def test_a_member_that_fails_while_the_program_is_busy_is_logged(client, test, caplog):
    await client.create_topic("t")
    await client.publish("t", "x")
    async with client.join("g", holdfast.GroupDefinition(topics="t")) as member:
        await anext(aiter(member))
        member.link.end(PermissionDeniedError("the grant was revoked"))
        (line,) = errors(caplog)
        assert line.startswith("group g: a member has stopped")
        assert line.endswith("the grant was revoked")


async def test_a_crashed_background_task_is_logged(monkeypatch, caplog):
    crashed = asyncio.Event()

    async def crash(self):
        crashed.set()
        raise KeyError("bug")

    monkeypatch.setattr(Connection, "_follow_members", crash)
    async with FakeCluster() as cluster, holdfast.connect(cluster.nodes[0].address):
        await crashed.wait()
        await eventually(lambda: errors(caplog), interval=0)
        assert caplog.records[0].exc_info[0] is KeyError
