"""A member that the leader has sent away does not count as expelled, because it has not failed to return."""

from unittest.mock import Mock

import pytest

from holdfast import GroupDefinition
from holdfast.cluster.delivery.events import MembersExpelled
from holdfast.cluster.delivery.group.join import admission
from holdfast.errors import InternalError, PermissionDeniedError, UnavailableError, UnknownTopicError
from holdfast.rpc.access.consuming import MemberAccess
from tests.support.live_kit import Client, World, definition


def expelled(world):
    return sum(event.members for event in world.events if isinstance(event, MembersExpelled))


def test_the_members_of_a_topic_that_is_created_again_are_not_expelled():
    world = World({"t": 2, "dead": 1})
    old = [Client(world, name, definition=definition()) for name in "ab"]
    world.advance(1)
    world.delete("t")
    world.advance(0.1)
    assert [type(member.error) for member in old] == [UnknownTopicError] * 2
    world.create("t", 2)
    Client(world, "new", definition=definition())
    world.advance(3)
    assert (world.members(), expelled(world)) == (["new"], 0)


@pytest.mark.parametrize("error", [UnavailableError, InternalError])
def test_a_member_that_should_have_returned_after_an_error_is_expelled(error):
    world = World({"t": 1, "dead": 1})
    member = Client(world, "a", definition=definition())
    world.advance(1)
    member.session.end(error("the stream has ended"))
    world.advance(3)
    assert expelled(world) == 1


async def test_a_member_that_has_lost_its_grant_is_not_expelled(client, test, monkeypatch):
    monkeypatch.setattr(admission, "MembersExpelled", reported := Mock(wraps=MembersExpelled))
    await client.create_topic("t")
    async with client.join("g", GroupDefinition(topics="t")) as member:
        await test.advance(1)
        monkeypatch.setattr(MemberAccess, "covers", lambda *_: False)
        monkeypatch.setattr(MemberAccess, "check", Mock(side_effect=PermissionDeniedError("no grant")))
        await client.publish("t", b"x")
        with pytest.raises(PermissionDeniedError):
            await anext(aiter(member))
        await test.advance(3)
        assert (await client.group("g")).members == ()
    reported.assert_not_called()
