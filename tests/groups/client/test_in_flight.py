"""The states of a member's records, and what it says of them. ``test_member_model.py`` has random steps."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from holdfast.client.consuming.in_flight import InFlightRecords, Refused
from holdfast.client.consuming.record_states import State
from holdfast.client.consuming.settles import MAX_ITEMS
from holdfast.client.model.types import Record
from holdfast.client.model.verdict import ACK, RELEASE, Outcome, Verdict
from holdfast.common.offset_runs import offsets_of, runs_of
from holdfast.v1 import bus_pb2

RETRY = Verdict(Outcome.RETRY)
KINDS = {bus_pb2.NACK_KIND_RETRY: RETRY, bus_pb2.NACK_KIND_RELEASE: RELEASE}


def at(partition, offset):
    return Record("t", partition, offset, None, b"", 0, 0)


class Handed(InFlightRecords):
    """Names records by their offsets, and deliveries by their leases."""

    def __init__(self, in_order):
        self.lost, self.refused, self.begun = [], [], {}
        super().__init__(self.note, in_order=in_order)

    def note(self, news):
        if isinstance(news, Refused):
            self.refused.append(news.first)
        else:
            self.lost.append((news.topic, news.partition, news.offset))

    def hand(self, slot, lease, offsets):
        waiting, self.begun[slot, lease] = self.number(lease)
        return self.deliver(slot, waiting, offsets)

    def take(self, partition, offset, lease):
        return self.begin(partition, offset, self.begun[partition.id[1] + 1, lease])

    def ack(self, partition, offset):
        return self.report(at(partition, offset), ACK)

    def nack(self, partition, offset, nack):
        return self.report(at(partition, offset), nack)

    def settled(self, number, slot=0, first=0, last=0):
        late = {
            "slot": slot,
            "first_offset": first,
            "last_offset": last,
            "error": {"reason": "LEASE_EXPIRED"},
        }
        self.answered(bus_pb2.Settled(number=number, refusals=[late] if slot else []))

    def states(self, partition=0):
        return {offset: hold.state for offset, hold in self.partitions["t", partition].records.items()}


def member(*, in_order: bool = False, partitions: int = 2) -> Handed:
    handed = Handed(in_order)
    assign(handed, partitions, kept=[])
    return handed


def assign(handed: Handed, partitions: int, first_slot: int = 1, kept=None) -> None:
    handed.assign(
        [
            bus_pb2.AssignedPartition(topic="t", partition=n, slot=first_slot + n, fence=7)
            for n in range(partitions)
        ],
        kept,
    )


def begin(handed: Handed, slot: int, *offsets: int) -> None:
    for offset in offsets:
        assert handed.take(handed.aliases[slot], offset, handed.aliases[slot].records[offset].ticket.lease)


def acks(settle: bus_pb2.Settle) -> dict[tuple[int, int], list[int]]:
    return {(runs.slot, runs.lease): list(offsets_of(runs.base, runs.runs)) for runs in settle.acks}


@given(st.sets(st.integers(0, 200), min_size=1))
def test_offsets_round_trip_through_runs(offsets: set[int]) -> None:
    base, runs = runs_of(sorted(offsets))
    assert list(offsets_of(base, runs)) == sorted(offsets)
    assert all(length > 0 for length in runs[1::2])
    assert all(gap > 0 for gap in runs[2::2])


def test_acks_are_grouped_by_lease() -> None:
    handed = member()
    handed.hand(1, 5, [0, 1, 2])
    handed.hand(1, 6, [3])
    handed.hand(2, 6, [0])
    begin(handed, 1, 0, 1, 2, 3)
    for offset in (2, 0, 3):
        assert handed.ack(0, offset)
    assert not handed.ack(0, 2), "twice"
    assert not handed.ack(1, 9), "never handed"
    assert not handed.ack(7, 0), "no such partition"
    assert handed.open == 2
    (settle,) = handed.collect()
    assert acks(settle) == {(1, 5): [0, 2], (1, 6): [3]}
    assert not handed.settles.due
    assert handed.unconfirmed
    handed.settled(settle.number)
    assert not handed.unconfirmed


def test_an_at_most_once_record_stays_open_until_it_is_taken() -> None:
    handed = member()
    handed.settled_before = True
    slot = handed.hand(1, 0, [0, 1, 2])
    assert slot is not None
    assert handed.open == 3
    assert handed.take(slot, 0, 0)
    assert handed.open == 2, "there is room for another, though nothing was said of it"
    assert not handed.ack(0, 0)
    assert not handed.settles.due
    assert handed.release_waiting([1]) == 0, "nobody else would be given it"
    assert handed.disconnect() == []
    assert handed.open == 2
    assign(handed, 1, first_slot=7, kept=[])
    assert handed.take(slot, 1, 0)
    assert handed.take(slot, 2, 0)
    assert (handed.open, handed.lost) == (0, [])


def test_ack_through_acks_all_records_up_to_the_given_one() -> None:
    handed = member(in_order=True)
    handed.hand(1, 1, [0, 1, 2])
    handed.hand(1, 2, [3, 4])
    assert handed.ack_through(at(0, 3)) == 4
    (settle,) = handed.collect()
    assert acks(settle) == {(1, 1): [0, 1, 2], (1, 2): [3]}
    assert handed.ack_through(at(0, 3)) == 0
    assert handed.open == 1


def test_deliveries_behind_a_nack_are_dropped_until_the_broker_answers_it() -> None:
    handed = member(in_order=True)
    handed.hand(1, 1, [0, 1, 2, 3])
    begin(handed, 1, 0, 1, 2)
    assert handed.nack(0, 1, RETRY)
    assert handed.lost == [("t", 0, 2)], "it had been begun"
    assert not handed.ack(0, 2)
    assert handed.ack(0, 0)
    # On its way when the broker heard of the failure.
    assert handed.hand(1, 2, [4, 5]) is None
    settle, release = handed.collect()
    assert acks(settle) == {(1, 1): [0]}
    assert [(n.offset, n.kind) for n in settle.nacks] == [(1, bus_pb2.NACK_KIND_RETRY)]
    assert [(n.offset, n.lease, n.kind) for n in release.nacks] == [(4, 2, bus_pb2.NACK_KIND_RELEASE)]
    handed.settled(settle.number)
    assert handed.hand(1, 3, [5]) is None, "the release is not answered yet"
    (again,) = handed.collect()
    handed.settled(release.number)
    assert handed.hand(1, 4, [6]) is None, "nor is the next one"
    (last,) = handed.collect()
    handed.settled(again.number)
    handed.settled(last.number)
    assert handed.hand(1, 5, [1, 2]) is not None
    # Of another partition nothing was void.
    assert handed.hand(2, 4, [0]) is not None


def test_a_redelivery_between_two_settle_answers_and_later_deliveries_are_valid() -> None:
    """The broker gets the nack, redelivers the voided records, and only then gets their release."""
    handed = member(in_order=True)
    handed.hand(1, 1, [0, 1])
    begin(handed, 1, 0)
    handed.nack(0, 0, RETRY)  # of which a transaction was committed meanwhile, unknown to the member
    (settle,) = handed.collect()
    assert handed.hand(1, 2, [2, 3]) is None
    (release,) = handed.collect()
    handed.settled(settle.number)
    slot = handed.hand(1, 3, [2, 3])
    handed.settled(release.number)
    assert handed.hand(1, 4, [4]) is slot is not None
    assert not handed.settles.due, "nothing of that is given back"
    assert [handed.take(slot, offset, lease) for offset, lease in ((2, 3), (3, 3), (4, 4))] == [True] * 3


def test_a_delivery_behind_a_dropped_delivery_is_dropped_too() -> None:
    """The dropped delivery has its own Settle, which the answer to an earlier Settle does not confirm."""
    handed = member(in_order=True)
    handed.hand(1, 1, [0])
    handed.nack(0, 0, RETRY)
    (settle,) = handed.collect()
    assert handed.hand(1, 2, [1, 2]) is None
    handed.settled(settle.number)
    assert handed.hand(1, 3, [3]) is None
    (release,) = handed.collect()
    assert [(n.offset, n.lease) for n in release.nacks] == [(1, 2), (3, 3)]
    assert handed.hand(1, 4, [1, 2]) is not None
    assert handed.hand(1, 5, [3]) is not None


def test_delivery_of_earlier_offsets_does_not_confirm_a_nack() -> None:
    """A member reconnects with a failed record, and never held the records before it."""
    handed = claiming(in_order=True)
    handed.nack(0, 2, RETRY)
    assign(handed, 1, kept=[bus_pb2.Holding(topic="t", partition=0, base=2, runs=[0, 1])])
    assert handed.hand(1, 1, [0, 1]) is not None
    assert handed.hand(1, 1, [3]) is None
    assert handed.hand(1, 2, [2]) is not None, "it is its turn again"
    assert handed.open == 3


def test_a_redelivered_open_record_counts_once() -> None:
    handed = member(in_order=True)
    handed.hand(1, 1, [0, 1])
    handed.hand(1, 2, [0, 1, 2])
    assert handed.open == 3
    assert handed.ack_through(at(0, 2)) == 3
    assert handed.open == 0


def test_a_failed_key_does_not_affect_other_keys() -> None:
    handed = member()
    handed.hand(1, 1, [0, 1, 2])
    assert handed.nack(0, 1, Verdict(Outcome.PARK, "later", 0.5))
    (settle,) = handed.collect()
    (nack,) = settle.nacks
    assert (nack.slot, nack.lease, nack.offset, nack.delay_ms, nack.error) == (1, 1, 1, 500, "later")
    assert handed.hand(1, 2, [3]) is not None
    assert handed.ack(0, 2)


def test_a_zero_delay_differs_from_an_unset_delay() -> None:
    handed = member()
    handed.hand(1, 1, [0, 1])
    handed.nack(0, 0, Verdict(Outcome.RETRY, delay=0))
    handed.nack(0, 1, RETRY)
    (settle,) = handed.collect()
    assert [nack.HasField("delay_ms") for nack in settle.nacks] == [True, False]


def test_running_and_unconfirmed_records_are_claimed_after_a_reconnect() -> None:
    handed = member()
    handed.hand(1, 1, [0, 1, 2, 3, 4, 5])
    begin(handed, 1, 0, 1, 2, 3)
    handed.ack(0, 0)
    handed.collect()  # sent, not answered
    handed.nack(0, 1, RETRY)  # not sent
    handed.extend(at(0, 2), 500)
    (claim,) = handed.disconnect()
    assert (claim.topic, claim.partition) == ("t", 0)
    assert list(offsets_of(claim.base, claim.runs)) == [0, 1, 2, 3], "4 and 5 nobody has begun"
    assert not handed.aliases
    # The next connection breaks before it is answered: the claim stands.
    assert [list(offsets_of(c.base, c.runs)) for c in handed.disconnect()] == [[0, 1, 2, 3]]
    base, runs = runs_of([0, 1, 3])
    assign(handed, 2, first_slot=8, kept=[bus_pb2.Holding(topic="t", partition=0, base=base, runs=runs)])
    assert handed.lost == [("t", 0, 2)]
    assert not handed.ack(0, 2)
    assert handed.ack(0, 3)
    (settle,) = handed.collect()
    assert acks(settle) == {(8, 0): [0, 3]}
    assert [(n.slot, n.lease, n.offset) for n in settle.nacks] == [(8, 0, 1)]
    handed.settled(settle.number)
    assert not handed.unconfirmed


def claiming(*, in_order: bool = False) -> Handed:
    """Five records that the application has, between a hello and its answer."""
    handed = member(in_order=in_order, partitions=1)
    handed.hand(1, 1, [0, 1, 2, 3, 4])
    begin(handed, 1, 0, 1, 2, 3, 4)
    handed.disconnect()
    return handed


def grant(handed: Handed, *offsets: int) -> None:
    base, runs = runs_of(offsets)
    assign(handed, 1, first_slot=8, kept=[bus_pb2.Holding(topic="t", partition=0, base=base, runs=runs)])


def answered(handed: Handed) -> bus_pb2.Settle:
    """All claims are granted: what is said then."""
    grant(handed, 0, 1, 2, 3, 4)
    (settle,) = handed.collect()
    return settle


def test_settlements_during_a_pending_claim_are_sent_afterwards() -> None:
    handed = claiming()
    assert handed.ack(0, 0)
    assert not handed.ack(0, 0), "twice"
    assert handed.nack(0, 1, RETRY)
    handed.consumed(at(0, 4))
    assert not handed.ack(0, 7), "never handed"
    assert handed.unconfirmed
    grant(handed, 0, 1, 2, 3, 4)
    settle, releases = handed.collect()
    assert acks(settle) == {(8, 0): [0]}
    assert [(n.slot, n.offset) for n in settle.nacks] == [(8, 1)]
    assert [n.offset for n in releases.nacks] == [4], "only a seek lets the broker grant a committed record"
    assert handed.open == 2, "2 and 3 are still worked on"
    assert handed.lost == []


def test_ack_through_works_during_a_pending_claim() -> None:
    handed = claiming()
    assert handed.ack_through(at(0, 2)) == 3
    assert acks(answered(handed)) == {(8, 0): [0, 1, 2]}


def test_a_nack_during_a_pending_claim_drops_the_later_records() -> None:
    handed = claiming(in_order=True)
    assert handed.nack(0, 2, RETRY)
    assert handed.lost == [("t", 0, 3), ("t", 0, 4)]
    assert list(handed.states().values()) == [State.CLAIMED] * 2 + [State.DECIDED] + [State.DROPPED] * 2
    settle = answered(handed)
    assert [(n.slot, n.offset) for n in settle.nacks] == [(8, 2)]
    assert handed.open == 2, "0 and 1 are still worked on"


@pytest.mark.parametrize(
    ("nacked", "granted", "sent"),
    [
        pytest.param([1], [2, 3, 4], {2: RELEASE}, id="the nacked record was settled"),
        pytest.param([1], [3, 4], {3: RELEASE}, id="a dropped record was settled too"),
        pytest.param([3, 0], [1, 2, 3, 4], {3: RETRY, 1: RELEASE}, id="only a later nack is sent"),
        pytest.param([3, 0], [0, 1, 2, 3, 4], {0: RETRY, 3: RETRY}, id="the first nack is sent"),
        pytest.param([1], [0], {}, id="no dropped record was granted"),
    ],
)
def test_records_that_were_dropped_during_a_claim_do_not_stay_leased(nacked, granted, sent) -> None:
    handed = claiming(in_order=True)
    for offset in nacked:
        assert handed.nack(0, offset, RETRY)
    grant(handed, *granted)
    assert {n.offset: KINDS[n.kind] for settle in handed.collect() for n in settle.nacks} == sent
    if sent:
        assert handed.hand(8, 1, [5]) is None, "a later record would overtake the dropped ones"
        assert handed.hand(8, 2, [min(sent)]) is not None


def test_a_revoked_partition_drops_its_records() -> None:
    handed = member()
    handed.hand(2, 1, [0, 1, 2])
    begin(handed, 2, 0, 1)
    handed.ack(1, 0)
    assign(handed, 1)
    assert handed.lost == [("t", 1, 1)]
    assert handed.open == 0
    assert not handed.settles.due
    assert handed.hand(2, 2, [3]) is None
    assert handed.lease(at(1, 1)) is None


def test_prefetched_records_of_a_revoked_partition_cannot_be_taken() -> None:
    handed = member(in_order=True)
    gone, stays = handed.aliases[2], handed.aliases[1]
    for number in (1, 2):
        handed.hand(number, 1, [0, 1])
    assign(handed, 1)
    assert not handed.take(gone, 0, 1)
    assert handed.take(stays, 0, 1)
    handed.disconnect()
    assert not handed.take(stays, 1, 1)


def test_a_released_record_is_taken_only_from_its_redelivery() -> None:
    handed = member(in_order=True)
    slot = handed.hand(1, 1, [0, 1, 2])
    assert slot is not None
    begin(handed, 1, 0)
    handed.nack(0, 0, RELEASE)
    (settle,) = handed.collect()
    handed.settled(settle.number)
    handed.hand(1, 2, [0, 1, 2])
    assert not handed.take(slot, 1, 1), "of the first delivery, behind the record that was given back"
    assert handed.take(slot, 0, 2)


def test_with_ordering_no_record_begins_before_an_earlier_redelivered_one() -> None:
    """The member was frozen for longer than its leases last, and has room for a part of them at first."""
    handed = member(in_order=True)
    slot = handed.hand(1, 1, [0, 1, 2, 3, 4])
    assert slot is not None
    begin(handed, 1, 0, 1)
    handed.ack(0, 0)
    handed.hand(1, 2, [1, 2])
    assert handed.lost == [("t", 0, 1)]
    assert [handed.take(slot, offset, 1) for offset in (2, 3, 4)] == [False] * 3
    assert handed.open == 2, "there is room for what lies behind them"
    handed.hand(1, 3, [3, 4])
    assert [handed.take(slot, *each) for each in ((1, 2), (2, 2), (3, 3), (4, 3))] == [True] * 4


def test_a_redelivered_running_record_is_reported_as_lost() -> None:
    handed = member()
    handed.hand(1, 1, [0, 1, 2])
    begin(handed, 1, 0, 2)
    handed.hand(1, 2, [1, 2, 3])
    assert handed.lost == [("t", 0, 2)], "nobody has begun with 1, and 0 is still its own"
    assert handed.open == 4


def test_a_record_whose_ack_was_too_late_is_acked_on_redelivery() -> None:
    handed = member()
    handed.hand(1, 1, [0, 1, 2])
    begin(handed, 1, 0, 1, 2)
    handed.ack(0, 0)
    handed.nack(0, 1, RETRY)
    (settle,) = handed.collect()
    handed.settled(settle.number, 1, 0, 1)
    assert handed.states() == {0: State.LATE, 2: State.BEGUN}
    slot = handed.hand(1, 2, [0, 1, 3])
    assert slot is not None
    assert not handed.take(slot, 0, 2), "the application has done with it"
    begin(handed, 1, 1, 3)
    (again,) = handed.collect()
    assert acks(again) == {(1, 2): [0]}
    handed.settled(again.number, 1, 0, 0)
    assign(handed, 2)  # after a seek, say
    handed.hand(1, 3, [0])
    begin(handed, 1, 0)


def test_a_record_whose_late_ack_is_refused_again_is_not_handled_twice() -> None:
    handed = member()
    for lease in (1, 2):
        partition = handed.hand(1, lease, [0])
        handed.ack(0, 0)
        (settle,) = handed.collect()
        handed.settled(settle.number, 1, 0, 0)
    assert not handed.take(partition, 0, 2)
    assert (handed.states(), handed.open) == ({0: State.LATE}, 0)


def test_acks_of_claims_from_before_a_seek_neither_settle_nor_release_a_new_delivery() -> None:
    handed = claiming()
    handed.ack_through(at(0, 1))
    grant(handed, 0, 1)
    handed.assign([bus_pb2.AssignedPartition(topic="t", slot=8, seek_generation=1)])
    handed.hand(8, 2, [0])
    (settle,) = handed.collect()
    assert (acks(settle), [(n.offset, KINDS[n.kind]) for n in settle.nacks]) == ({}, [(1, RELEASE)])
    assert (handed.states(), handed.refused) == ({0: State.WAITING}, [0, 1])


@pytest.mark.parametrize("is_acked", [True, False])
def test_no_record_overtakes_a_claim_from_before_a_new_fence(is_acked) -> None:
    handed = member(in_order=True, partitions=1)
    handed.hand(1, 4, [0, 1])
    begin(handed, 1, 0, 1)
    if is_acked:
        handed.ack_through(at(0, 1))
    handed.assign([bus_pb2.AssignedPartition(topic="t", slot=1, fence=8)], handed.disconnect())
    assert handed.hand(1, 1, [2]) is None
    (settle,) = handed.collect()
    assert (acks(settle), [(n.offset, KINDS[n.kind]) for n in settle.nacks]) == (
        {},
        [(0, RELEASE), (2, RELEASE)],
    )
    assert handed.lost == ([] if is_acked else [("t", 0, 0), ("t", 0, 1)])
    assert handed.hand(1, 2, [0, 1, 2]) is not None


def test_a_record_that_a_transaction_consumes_needs_no_ack() -> None:
    handed = member()
    handed.hand(1, 4, [0])
    assert handed.lease(at(0, 0)) == (1, 4)
    handed.consumed(at(0, 0))
    assert handed.lease(at(0, 0)) is None
    assert (handed.open, handed.settles.due) == (0, False)


def test_many_acks_are_split_over_several_messages() -> None:
    """Brokers refuse a message with so many items that answering it would delay other members."""
    handed = member()
    each_second = range(0, 4 * MAX_ITEMS, 2)
    handed.hand(1, 5, range(4 * MAX_ITEMS))
    begin(handed, 1, *each_second)
    for offset in each_second:
        assert handed.ack(0, offset)
    handed.hand(2, 6, [0])
    begin(handed, 2, 0)
    assert handed.ack(1, 0)
    settles = handed.collect()
    assert [settle.number for settle in settles] == [1, 2, 3]
    assert all(len(of.runs) // 2 < MAX_ITEMS for settle in settles for of in settle.acks)
    assert all(sum(1 + len(of.runs) // 2 for of in settle.acks) < 2 * MAX_ITEMS for settle in settles)
    said = [offset for settle in settles for of in settle.acks if of.slot == 1 for offset in acked(of)]
    assert said == list(each_second)
    assert [(of.slot, of.lease) for of in settles[-1].acks][-1] == (2, 6)
    for settle in settles:
        assert handed.unconfirmed
        handed.settled(settle.number)
    assert not handed.unconfirmed


def acked(of: bus_pb2.OffsetRuns) -> list[int]:
    return list(offsets_of(of.base, of.runs))


@pytest.mark.parametrize(
    ("error", "said"),
    [
        ("no \udcff UTF-8", "no ? UTF-8"),  # as in names of files
        ("x" * 10_000_000, "x" * 200),  # brokers end the stream of who sends it
        ("\u20ac" * 200, "\u20ac" * 66),
    ],
)
def test_any_error_text_can_be_encoded_in_a_nack(error: str, said: str) -> None:
    handed = member()
    handed.hand(1, 5, [0])
    begin(handed, 1, 0)
    assert handed.nack(0, 0, RETRY._replace(error=error))
    (settle,) = handed.collect()
    assert settle.nacks[0].error == said
