"""Tests each part of a group without ``LiveGroup``, built from the parts before it only.

``Settling``, which needs no other part, has ``test_settling.py``.
"""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import pytest

from holdfast.cluster.commands import check_op
from holdfast.cluster.delivery.dead_letters.maker import DeadLetterMaker
from holdfast.cluster.delivery.events import OffsetsTrimmed
from holdfast.cluster.delivery.fetching.fetched import Fetched
from holdfast.cluster.delivery.group.join.admission import MemberAdmission
from holdfast.cluster.delivery.group.outcomes.dead_lettering import DeadLettering
from holdfast.cluster.delivery.group.outcomes.settle_handler import Acks
from holdfast.cluster.delivery.group.send.sending import Sending
from holdfast.cluster.delivery.group.send.skipping import Skipping
from holdfast.cluster.delivery.group.shared.context import GroupContext
from holdfast.cluster.delivery.group.shared.notifications import Notifications
from holdfast.cluster.delivery.group.shared.progress import FlowProgress
from holdfast.cluster.delivery.group.shared.state import GroupState
from holdfast.cluster.delivery.log.batch_cache import BatchCache
from holdfast.cluster.delivery.membership.hello import check_start
from holdfast.cluster.delivery.membership.sessions import Session
from holdfast.cluster.delivery.settings import DeliverySettings
from holdfast.cluster.delivery.settling.pending import Charge
from holdfast.cluster.delivery.settling.settling import DeadLetter, Settling
from holdfast.cluster.group_definition import Definition, Ordering, Semantics
from holdfast.cluster.state.limits import StateLimits
from holdfast.errors import FencedError, LimitExceededError
from holdfast.records import decode_batch
from holdfast.storage.retries import State
from holdfast.v1 import bus_pb2, log_pb2
from tests.support.scheduler_kit import GROUP, ROOM, TOPIC, Log

KEY = (TOPIC, 0)
NOW = 100.0
NACK = log_pb2.RETRY_CAUSE_NACK


class Base:
    """Holds what all parts are built on: the state of a group that reads one partition of three records."""

    def __init__(self, ordering: Ordering = Ordering.KEY, **fields: Any) -> None:
        definition = Definition(topics=("t",), ordering=ordering, **fields)
        self.log = Log(definition)
        self.log.append(0, [b"a", b"b", b"c"])
        self.events: list[object] = []
        self.woken: list[str] = []
        cache = BatchCache()
        context = GroupContext(
            settings=DeliverySettings(),
            limits=StateLimits(),
            read=self.log.store.read,
            propose=lambda *_: pytest.fail("none of these parts proposes"),
            stamp_us=lambda: self.log.stamp_us,
            cache=cache,
            letters=DeadLetterMaker(cache),
            emit=self.events.append,
        )
        self.state = GroupState(GROUP, context)
        self.state.redefine(definition)
        self.partition = self.state.partitions.add(KEY, "t", definition)
        self.log.load(self.partition.flow)
        self.settling = Settling(GROUP, context.limits, 0.0, 0.0)
        self.notifications = Notifications(self.state)
        self.progress = FlowProgress(self.state, self.settling, self.notifications)

    def stream(self, member: str) -> Session:
        """Make the session of a member with one handler."""
        start = bus_pb2.SubscribeStart(
            group=GROUP, protocol=2, member_id=member, topics=["t"], credits=10, concurrency=1
        )
        return Session(member, check_start(start, max_credits=10), NOW, lambda: self.woken.append(member))

    def member(self, name: str, sending: Sending | None = None) -> Session:
        """Add a welcomed member, without ``MemberAdmission``."""
        session = self.stream(name)
        session.welcomed = True
        self.state.members.arrive(session)
        if sending is not None:
            sending.add(session)
        return session

    def sending(self) -> Sending:
        return Sending(self.state, self.settling, self.progress, self.notifications)

    def fetch(self, sending: Sending, session: Session) -> Fetched:
        """Return a member's next delivery; an empty one if there is none."""
        with self.log.store.read() as reader:
            return sending.next(reader, session, ROOM, NOW) or Fetched()

    def collect(self) -> log_pb2.FlowSettle:
        """Return what the next log entry would store for the partition."""
        entry = self.settling.collect(NOW, lambda _: 0, (), lambda _: None, lambda *_: None)
        assert entry is not None
        (flow,) = check_op(entry.op).settle.flows
        return flow

    def fail_once(self, due_us: int = 0) -> None:
        """Report that the log has counted one failed attempt of the first record."""
        retry = log_pb2.RetryState(offset=0, attempts=1, state=State.WAITING, due_us=due_us)
        assert self.progress.counted(self.partition, Charge(KEY, 0, NACK, 0), retry, 0.0)


# -- Progress -----------------------------------------------------------------


def test_progress_wakes_members_when_a_retry_is_due() -> None:
    base = Base()
    base.member("a", base.sending())
    due_us = base.log.stamp_us + 2_000_000
    base.fail_once(due_us)
    assert base.progress.next_due(NOW) == NOW + 2
    base.progress.take_due(NOW)
    assert base.woken == []
    base.log.stamp_us = due_us
    base.progress.take_due(NOW + 2)
    assert base.woken == ["a"]
    assert base.progress.next_due(NOW + 2) is None


def test_progress_settles_and_reports_trimmed_records() -> None:
    base = Base()
    base.log.trim(0, 3)
    with base.log.store.read() as reader:
        base.progress.pass_trimmed(reader, base.partition, NOW)
    assert base.collect().floor == 3
    assert base.events == [OffsetsTrimmed(GROUP, "t", 0, 0, 3)]


def test_progress_asks_for_a_rebalance_once_a_revoked_partition_is_free() -> None:
    base = Base(Ordering.PARTITION)
    base.state.rebalance.draining[KEY] = NOW + 5
    base.partition.kept = True
    base.progress.lease_ended(base.partition)
    assert not base.state.rebalance_due
    base.partition.kept = False
    base.progress.lease_ended(base.partition)
    assert base.state.rebalance_due


# -- DeadLettering ------------------------------------------------------------


def dead_lettering(base: Base) -> DeadLettering:
    skipping = Skipping(base.state, base.settling)
    return DeadLettering(base.state, base.settling, base.progress, base.notifications, skipping)


def letter_after_nack(base: Base) -> DeadLetter | None:
    with base.log.store.read() as reader:
        return dead_lettering(base).make(reader, Charge(KEY, 0, NACK, 0), NOW)


def test_dead_lettering_waits_for_the_last_attempt() -> None:
    base = Base(max_attempts=2, dead_letter_topic="dead")
    assert letter_after_nack(base) is None
    base.fail_once()
    letter = letter_after_nack(base)
    assert letter is not None
    assert list(decode_batch(letter.batch).values) == [b"0/0"]


def test_dead_lettering_settles_a_record_that_retention_removed() -> None:
    base = Base(max_attempts=1, dead_letter_topic="dead")
    base.log.trim(0, 3)
    assert letter_after_nack(base) is None
    assert base.collect().floor == 3


def test_dead_lettering_reports_a_pause_while_the_disks_are_full() -> None:
    base = Base(max_attempts=1, dead_letter_topic="dead")
    part, member = dead_lettering(base), base.member("a")
    charge = Charge(KEY, 1, NACK, 0, dead=True)
    base.settling.charge(charge, NOW)
    part.wait_for_room([charge])
    part.look_for_room()
    assert [(told.paused.paused, told.paused.offset) for told in iter(member.take, None)] == [(True, 1)]
    part.look_for_room(found=True)
    assert [told.paused.paused for told in iter(member.take, None)] == [False]


# -- Sending ------------------------------------------------------------------


def test_sending_gives_the_records_of_a_partition_to_its_owner_only() -> None:
    base = Base(Ordering.PARTITION)
    base.partition.owner = "owner"
    sending = base.sending()
    assert base.fetch(sending, base.member("other", sending)).records == 0
    assert base.fetch(sending, base.member("owner", sending)).records == 3


def test_sending_holds_records_back_while_a_new_leader_waits_for_members() -> None:
    base = Base()
    sending = base.sending()
    member = base.member("a", sending)
    base.state.gathering = True
    assert base.fetch(sending, member).records == 0
    base.state.gathering = False
    assert base.fetch(sending, member).records == 3


def test_sending_at_most_once_waits_until_the_records_are_durably_settled() -> None:
    base = Base(Ordering.PARTITION, semantics=Semantics.AT_MOST_ONCE)
    base.partition.owner = "a"
    sending = base.sending()
    member = base.member("a", sending)
    assert base.fetch(sending, member).records == 0
    assert base.collect().floor == 3
    assert base.fetch(sending, member).records == 0
    base.settling.settled()
    assert base.fetch(sending, member).records == 3


# -- Acks ---------------------------------------------------------------------


def delivered(base: Base) -> tuple[Acks, Session, dict[str, int]]:
    """Deliver all records; return the part, the member, and the fields that name its lease."""
    sending = base.sending()
    member = base.member("a", sending)
    lease = {"slot": base.partition.alias, "lease": base.fetch(sending, member).lease}
    base.member("idle", sending)
    return Acks(base.state, base.settling, base.progress, sending), member, lease


def test_acks_are_confirmed_only_when_durable() -> None:
    base = Base()
    acks, member, lease = delivered(base)
    acks.take(member, bus_pb2.Settle(number=7, acks=[bus_pb2.OffsetRuns(runs=[0, 2], **lease)]), NOW)
    assert base.collect().floor == 2
    assert member.confirmed == []
    base.settling.settled()
    assert member.confirmed == [7]


@pytest.mark.parametrize(("credits", "wakes_others"), [(2, False), (1, True)])
def test_acks_wake_others_only_if_the_member_lacks_credits(credits: int, wakes_others: bool) -> None:
    base = Base()
    acks, member, lease = delivered(base)
    member.holder.credits = credits
    acks.take(member, bus_pb2.Settle(acks=[bus_pb2.OffsetRuns(runs=[0, 2], **lease)]), NOW)
    assert ("idle" in base.woken) == wakes_others


def test_acks_count_an_attempt_for_a_retry_but_not_for_a_release() -> None:
    base = Base()
    acks, member, lease = delivered(base)
    release = bus_pb2.Nack(offset=0, kind=bus_pb2.NACK_KIND_RELEASE, **lease)
    retry = bus_pb2.Nack(offset=1, kind=bus_pb2.NACK_KIND_RETRY, error="boom", **lease)
    acks.take(member, bus_pb2.Settle(nacks=[release, retry]), NOW)
    assert [(it.offset, it.cause, it.error) for it in base.collect().retries] == [(1, NACK, "boom")]


# -- Admission ----------------------------------------------------------------


def admission(base: Base, sending: Sending) -> MemberAdmission:
    return MemberAdmission(base.state, base.progress, base.notifications, sending, NOW)


def store_member_rows(base: Base) -> None:
    base.state.members.changed(*base.state.members.wanted(), NOW)


def test_admission_welcomes_a_member_once_its_row_is_stored() -> None:
    base = Base()
    part, stream = admission(base, base.sending()), base.stream("a")
    part.admit(stream, NOW)
    part.seat(opened=False, now=NOW)
    assert stream.take() is None
    store_member_rows(base)
    part.seat(opened=False, now=NOW)
    assert [told.welcome.member_id for told in iter(stream.take, None)] == ["a"]


def test_admission_to_a_full_group_only_replaces_the_stream_of_a_known_member() -> None:
    base = Base()
    base.state.context.settings = replace(DeliverySettings(), max_members_per_group=1)
    part = admission(base, base.sending())
    first, stranger, second = base.stream("a"), base.stream("b"), base.stream("a")
    for stream in (first, stranger, second):
        part.admit(stream, NOW)
    assert isinstance(stranger.ended, LimitExceededError)
    assert isinstance(first.ended, FencedError)
    assert second.ended is None


@pytest.mark.parametrize(("orderly", "kept"), [(True, 0), (False, 3)])
def test_admission_notes_a_first_loss_and_charges_nothing(orderly: bool, kept: int) -> None:
    base = Base()
    sending = base.sending()
    part, member = admission(base, sending), base.member("a", sending)
    store_member_rows(base)
    assert base.fetch(sending, member).records == 3
    part.leave(member, NOW, orderly=orderly)
    assert member.holder.in_flight == kept
    part.tick(NOW + base.state.context.settings.rejoin)
    assert member.holder.in_flight == 0
    assert base.settling.charged() == {}
    assert base.state.partitions.by_key[KEY].flow.lost_below == kept
