"""A group and its named replay share their limits, and fetch as a broker's streams do: only when woken."""

from collections import deque

from holdfast.cluster.commands import encode_op
from holdfast.cluster.delivery.membership.hello import check_start
from holdfast.cluster.delivery.partition.limiter import WHOLE
from holdfast.cluster.delivery.settings import DeliverySettings
from holdfast.cluster.results import AnyRows
from holdfast.cluster.state.replay_view import find_replay
from holdfast.v1 import bus_pb2, log_pb2
from tests.support.live_kit import GROUP, ROOM, Client, World
from tests.support.scheduler_kit import unpack


class Bus(World):
    """Has a group that has settled its records, and runs the woken streams in the order of their waking."""

    def __init__(self, records, partitions=1, settings=None):
        super().__init__({"t": partitions}, settings=settings)
        self.woken, self.fetches, self.records = deque(), 0, records
        self.limit()
        self.publish("t", 0, *[b"a"] * records)
        self.seek("t", 0, records)

    def limit(self, **limits):
        self.define(ordering=bus_pb2.ORDERING_NONE, ack_timeout_ms=600_000, **limits)

    def start_replay(self, name, rate=0):
        others = [0] * (self.counts["t"] - 1)
        window = {"topic_id": self.topics["t"], "starts": [0, *others], "ends": [self.records, *others]}
        start = {"name": name, "definition": {"group": GROUP, "rate": rate}, "windows": [window]}
        self.do(encode_op(log_pb2.Op(start_replay=start)))
        self.leader.changed([AnyRows(GROUP)], self.index)
        return {"name": name, "id": self.read(lambda reader: find_replay(reader, name)).row.id}

    def run(self):
        for _ in range(10_000):
            if self.queue:
                self.step()
            elif self.woken:
                self.woken.popleft().turn()
            else:
                return
        raise AssertionError("the streams wake each other for ever")


class Stream:
    """Acknowledges each record at once, unless it is told to hold its records."""

    def __init__(self, bus, member, *, holds=False, **start):
        self.bus, self.holds, self.got = bus, holds, 0
        start = bus_pb2.SubscribeStart(group=GROUP, protocol=2, member_id=member, credits=1, **start)
        self.session = bus.leader.join(check_start(start, max_credits=10), self.wake, in_turn=True)

    def wake(self):
        if self not in self.bus.woken:
            self.bus.woken.append(self)

    def leave(self):
        self.bus.leader.leave(self.session, orderly=True)

    def turn(self):
        leader, session = self.bus.leader, self.session
        leader.stop_waiting(session)
        while leader.next_message(session):
            pass
        if session.accepts_records and session.holder.takes and leader.may_have(session):
            self.bus.fetches += 1
            if fetched := self.bus.read(lambda reader: leader.fetch(reader, session, ROOM)):
                self.got += fetched.records
                leader.pass_on(session)
                for sent in () if self.holds else unpack(fetched):
                    slot = leader.alias_of(session, (self.bus.topics["t"], 0))
                    ack = {"slot": slot, "lease": fetched.lease, "base": sent.offset, "runs": [0, 1]}
                    leader.settle(session, bus_pb2.Settle(acks=[ack]))
                    leader.credit(session, 1)
        leader.wait(session)


def test_members_of_a_replay_do_not_pass_two_turns_around_for_ever():
    bus = Bus(100)
    bus.limit(rate_limit=1)
    replay = bus.start_replay("fix", rate=1)
    streams = [Stream(bus, f"m{number}", replay=replay) for number in range(4)]
    bus.advance(0.5)
    # Two members wait for the replay's rate, and two for the group's. Then both rates allow a record.
    group = bus.leader.groups[streams[0].session.hello.group]
    claimants = [group.sending.limits._claimants[it.session] for it in streams]
    for claimant in claimants[2:]:
        group.state.replay.limiter.leave(claimant)
        group.state.shared_limits.whole.wait(WHOLE, claimant)
    bus.advance(8)
    assert sum(it.got for it in streams) == 9


def test_members_that_wait_for_the_rate_are_not_woken_for_the_records_of_others():
    bus = Bus(1)
    bus.limit(rate_limit=20)
    streams = [Stream(bus, f"m{number}") for number in range(50)]
    bus.advance(1)
    for _ in range(2):
        bus.publish("t", 0, *[b"a"] * 50)
        bus.advance(5)
    assert sum(it.got for it in streams) == 100
    assert bus.fetches < 5 * 100


def test_live_records_get_their_turn_although_the_replay_that_set_the_timer_is_dropped():
    bus = Bus(1)
    bus.limit(fair_by="key", tenant_concurrency=1, tenant_rate=1, tenant_rate_seconds=10)
    live, replayed = Stream(bus, "m"), Stream(bus, "m", holds=True, replay=bus.start_replay("fix"))
    bus.advance(1)
    bus.publish("t", 0, b"a")
    bus.advance(1)
    replayed.leave()
    bus.advance(7)
    assert (replayed.got, live.got) == (1, 0)
    bus.advance(2)
    assert live.got == 1


def test_a_replay_waits_only_a_second_for_the_cursors_of_a_live_stream_that_takes_nothing():
    bus = Bus(1, partitions=2, settings=DeliverySettings(retries_per_step=2))
    bus.limit(max_lease_ms=600_000)
    for partition in range(2):
        bus.publish("t", partition, *[b"a"] * 9)
    parker = Client(bus, "parker")
    bus.advance(2)
    while parker.pump():
        bus.run()
    for place in list(parker.handed):
        parker.nack(place, bus_pb2.NACK_KIND_PARK)
    bus.settle_down()
    assert len(bus.retries("t", 0)) == len(bus.retries("t", 1)) == 9
    replay = bus.start_replay("fix")
    bus.lead()
    live = Stream(bus, "m")
    for _ in range(100):
        bus.now = max(bus.now, bus.leader.tick())
        bus.leader.tick()
        bus.run()
        if bus.group.sending.catch_up.is_awaited:
            break
    bus.leader.grant(live.session, 0)
    replayed = Stream(bus, "m", replay=replay)
    replayed.session.holder.share.is_handler = True
    bus.advance(0.9)
    assert replayed.got == 0
    bus.advance(0.2)
    assert replayed.got == 1


def test_a_finished_replay_does_not_stay_in_memory_while_live_records_use_the_rate():
    bus = Bus(1)
    bus.limit(fair_by="key", tenant_rate=1)
    live, replayed = Stream(bus, "m"), Stream(bus, "m", replay=bus.start_replay("fix"))
    bus.advance(0.1)
    bus.publish("t", 0, *[b"b"] * 50, *[b"c"] * 50)
    bus.advance(0.4)
    bus.publish("t", 0, *[b"d"] * 50)
    replayed.leave()
    bus.advance(10)
    assert (replayed.got, live.got > 30) == (1, True)
    assert list(bus.leader.groups) == [GROUP]


def test_an_earlier_replay_does_not_bring_its_old_limits_back():
    bus = Bus(1)
    earlier = Stream(bus, "m", replay=bus.start_replay("earlier"))
    bus.advance(1)
    bus.start_replay("later")
    bus.limit(rate_limit=1)
    # The new leader loads the earlier replay, because it has to remove that replay's member.
    bus.woken.clear()
    bus.lead()
    live = Stream(bus, "m")
    bus.publish("t", 0, *[b"a"] * 100)
    bus.advance(59.5)
    assert (earlier.got, live.got) == (1, 60)
