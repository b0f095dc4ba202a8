"""What becomes of a delivery between its lease at the commit and its stream's next step."""

import asyncio
from unittest.mock import Mock

import pytest
from msgspec.structs import replace

from holdfast.cluster.delivery.group.shared.recalls import recall
from holdfast.cluster.delivery.membership.hello import check_start
from holdfast.cluster.results import Progress, Role
from holdfast.errors import PermissionDeniedError, UnavailableError
from holdfast.rpc.access.consuming import MemberAccess
from holdfast.rpc.node.bridge import EngineBridge
from holdfast.rpc.overload.egress import Egress
from holdfast.rpc.services.consume.member_session import MemberSession
from holdfast.v1 import bus_pb2
from tests.support.live_kit import GROUP, Client, World, definition


async def read_once(read, _timeout):
    return read()


class Stream:
    """Runs a real stream on the kit's leader."""

    async def begin(self, ordering=bus_pb2.ORDERING_PARTITION):
        self.world = world = World({"t": 1, "secret": 1})
        asked, wake = definition(ordering=ordering), asyncio.Event()
        start = bus_pb2.SubscribeStart(group=GROUP, protocol=2, member_id="m", credits=9, definition=asked)
        self.session = world.leader.join(check_start(start, max_credits=9), wake.set, in_turn=True)
        self.egress, self.policy = Egress(10_000, 10_000, 60), Mock(required=True)
        self.member = MemberSession(
            Mock(live=world.leader, pacer=Mock(is_queued=lambda _: False)),
            self.session,
            wake,
            world.store,
            world.settings,
            records=False,
            repaired=read_once,
            emit=None,
            egress=self.egress.stream("peer"),
            access=MemberAccess(self.policy, world.store, GROUP, (), asked),
        )
        world.run()
        self._kinds = []
        self.task = asyncio.create_task(self._write())
        assert await self.written() == ["welcome", "assignment"]

    async def _write(self):
        try:
            async for raw in self.member.messages():
                self._kinds.append(bus_pb2.SubscribeResponse.FromString(raw).WhichOneof("kind"))
        finally:
            self.member.close()
            self.world.leader.leave(self.session)

    async def written(self):
        """Let the stream run until it waits, and return the kinds of its new messages."""
        for _ in range(5):
            await asyncio.sleep(0)
        kinds, self._kinds = self._kinds, []
        return kinds

    def publish(self):
        """Publish a record, and tell whether it was leased at once."""
        before = self.session.holder.in_flight
        self.world.publish("t", 0, b"key")
        return self.session.holder.in_flight > before


@pytest.fixture
async def stream():
    yield (made := Stream())
    made.task.cancel()
    await asyncio.gather(made.task, return_exceptions=True)


async def test_a_handed_delivery_goes_before_a_later_recall(stream):
    await stream.begin()
    assert stream.publish()
    state = stream.world.group.state
    recall(state, state.partitions.named("t", 0), [stream.session.holder])
    assert await stream.written() == ["delivery", "revoking"]


async def test_a_new_record_does_not_overtake_a_queued_message(stream):
    await stream.begin()
    stream.session.send(notice=bus_pb2.Notice())
    assert not stream.publish()
    assert await stream.written() == ["notice", "delivery"]


@pytest.mark.parametrize(
    "ordering", [bus_pb2.ORDERING_PARTITION, bus_pb2.ORDERING_KEY, bus_pb2.ORDERING_NONE]
)
@pytest.mark.parametrize(("end", "attempts"), [("error", 0), ("cancel", 0), ("after the write", 1)])
async def test_only_a_written_delivery_can_cost_an_attempt(stream, ordering, end, attempts):
    await stream.begin(ordering)
    assert stream.publish()
    if end == "after the write":
        assert await stream.written() == ["delivery"]
    if end == "cancel":
        stream.task.cancel()
    else:
        stream.session.end(UnavailableError("the member has died"))
    assert await stream.written() == []
    assert stream.egress.bytes == 0
    heir = Client(stream.world, "heir", definition=definition(ordering=ordering))
    stream.world.advance(8)
    assert heir.attempts == {("t", 0, 0): attempts}


async def test_the_confirmations_of_an_unwritten_delivery_are_still_sent(stream):
    await stream.begin()
    stream.session.may_wait = True
    stream.session.confirm(7)
    assert stream.publish()
    stream.session.end(UnavailableError("the term has ended"))
    assert await stream.written() == ["settled"]


async def test_a_handed_delivery_counts_against_the_bound_on_outgoing_bytes(stream):
    await stream.begin()
    assert stream.publish()
    assert stream.egress.bytes > 0
    assert await stream.written() == ["delivery"]
    assert stream.egress.bytes == 0
    with stream.egress.stream("another peer").sending(10_000):
        assert not stream.publish()
        assert await stream.written() == []
    assert await stream.written() == ["delivery"]


async def test_a_new_definition_needs_the_grants_again(stream):
    await stream.begin()
    state = stream.world.group.state
    state.redefine(replace(state.definition, topics=("t", "secret")))
    stream.policy.may.return_value, stream.policy.refuse.return_value = (
        False,
        PermissionDeniedError("no grant"),
    )
    assert not stream.publish()
    with pytest.raises(PermissionDeniedError):
        await stream.task


@pytest.mark.parametrize("loses_term", [False, True])
async def test_groups_hear_of_new_records_after_the_rest_of_the_report(loses_term):
    progress = Progress(1, 1, 1, Role.LEADER, "n1", frozenset({(1, 0)}), groups=frozenset({GROUP}))
    bridge, heard = EngineBridge(asyncio.get_running_loop(), Mock(), progress), Mock()
    bridge.inform(heard)
    bridge.follow_groups(heard.changed)
    bridge.listen(heard.listen)
    if loses_term:
        bridge.listen(lambda _: bridge.inform(None))
    bridge.report([], progress)
    assert [call[0] for call in heard.mock_calls] == ["changed", "listen", "touch"][: 3 - loses_term]
