"""A data directory is started as what it was, or not at all."""

from __future__ import annotations

from typing import Any

import pytest

from holdfast.cluster.configuration import Configuration, Member
from holdfast.errors import DataDirectoryError
from holdfast.rpc.process.founding import check_start, must_wait
from holdfast.rpc.services.admin.cluster_changes import _why_not_waiting
from holdfast.rpc.settings import Settings, make
from holdfast.storage import configuration, journal, rejoin_state
from holdfast.storage.configuration import StoredConfiguration
from holdfast.storage.memory_store import MemoryStore
from holdfast.v1.cluster_pb2 import ClusterStatus

THREE = "n1=a:1/2,n2=b:1/2,n3=c:1/2"


def settings(members: str = "", **more: Any) -> Settings:
    return make(node_id="n1", members=members, **more)


def used(members: str = "", *, term: int = 1, vote: str | None = "n1", **more: Any) -> MemoryStore:
    """The store of a broker that was started so, and has had a term."""
    store = MemoryStore()
    check_start(settings(members, **more), store)
    journal.set_term_and_vote(store.writer(), term, vote)
    store.commit()
    return store


def with_members(store: MemoryStore, *node_ids: str) -> MemoryStore:
    """The log has members by now."""
    content = Configuration(tuple(Member(node_id) for node_id in node_ids), 2).encode()
    configuration.write_notes(store.writer(), [StoredConfiguration(5, content)])
    store.commit()
    return store


def test_the_same_start_is_fine_any_number_of_times() -> None:
    for store, members in (
        (used(), ""),
        (used(THREE), THREE),
        (with_members(used(THREE), "n1", "n4"), THREE),
    ):
        check_start(settings(members), store)
        check_start(settings(members), store)


def test_a_lost_variable_makes_no_second_cluster() -> None:
    with pytest.raises(DataDirectoryError, match="cluster of n1, n2, n3, and no `members` are set"):
        check_start(settings(), used(THREE))


@pytest.mark.parametrize("option", ["join", "join_only"])
def test_a_founder_that_asks_to_join_is_sent_back_to_its_cluster(option: str) -> None:
    store = with_members(used(THREE), "n1", "n2", "n4")
    with pytest.raises(
        DataDirectoryError, match=r"Set `members`.* as at this broker's first start"
    ) as refusal:
        check_start(settings(**{option: True}), store)
    assert "recover" not in str(refusal.value)
    check_start(settings(THREE, **{option: True}), store)


def test_first_release_data_of_a_cluster_does_not_start_without_members() -> None:
    store = MemoryStore()
    journal.set_term_and_vote(store.writer(), 4, "n2")
    store.commit()
    with pytest.raises(DataDirectoryError, match="cluster of n1, n2, and no `members` are set"):
        check_start(settings(), store)
    check_start(settings(THREE), store)


def test_a_follower_of_the_first_release_that_has_not_voted_does_not_go_on_alone() -> None:
    store = MemoryStore()
    journal.set_term_and_vote(store.writer(), 4, None)
    store.commit()
    with pytest.raises(DataDirectoryError, match="cluster of n1, others, and no `members` are set"):
        check_start(settings(), store)


def test_a_broker_that_waited_to_be_added_may_be_started_as_a_member_instead() -> None:
    store = MemoryStore()
    check_start(settings(join=True), store)
    check_start(settings(THREE), store)
    with pytest.raises(DataDirectoryError, match="no `members` are set"):
        check_start(settings(), store)


def test_members_are_not_changed_by_settings() -> None:
    four = f"{THREE},n4=d:1/2"
    for store in (used(), used(THREE), with_members(used(THREE), "n1", "n2", "n3")):
        with pytest.raises(DataDirectoryError, match="`holdfast cluster add`"):
            check_start(settings(four), store)


def test_members_may_name_the_founders_or_the_current_brokers() -> None:
    store = with_members(used(THREE), "n1", "n4", "n5")
    check_start(settings(THREE), store)
    check_start(settings("n1=a:1/2,n4=d:1/2,n5=e:1/2"), store)


def test_a_single_broker_that_was_joined_by_others_starts_as_before() -> None:
    check_start(settings(), with_members(used(), "n1", "n2", "n3"))


def test_a_broker_that_waits_to_be_added_founds_nothing() -> None:
    store = MemoryStore()
    check_start(settings(join=True), store)
    check_start(settings(join=True), store)
    with pytest.raises(DataDirectoryError, match="start it with --join"):
        check_start(settings(), store)
    check_start(settings(), with_members(store, "n1", "n2"))


def test_join_only_makes_an_empty_broker_wait_but_not_a_founder() -> None:
    assert must_wait(settings(THREE, join_only=True), MemoryStore())
    assert not must_wait(settings(THREE, join=True), MemoryStore())
    assert not must_wait(settings(THREE, join_only=True), used(THREE))


@pytest.mark.parametrize("join_only", [False, True])
def test_an_added_broker_restarts_before_its_other_members_are_added(join_only: bool) -> None:
    check_start(settings(THREE, join_only=join_only), used(THREE, join_only=True))
    check_start(settings(THREE, join_only=join_only), with_members(used(THREE, join_only=True), "n1", "w1"))


@pytest.mark.parametrize("join_only", [False, True])
def test_a_restart_during_the_first_copy_makes_no_founder(join_only: bool) -> None:
    store, restarted = used(THREE, join_only=True), settings(THREE, join_only=join_only)
    check_start(restarted, store)
    assert must_wait(restarted, store)
    assert configuration.read_founders(store.writer()) == ()


@pytest.mark.parametrize("empty", [True, False])
def test_a_forgotten_join_can_be_added_after_the_promoted_site_has_told_its_term(empty: bool) -> None:
    store = used(THREE, term=7, vote=None)
    rejoin_state.write(store.writer(), rejoin_state.Membership.REJOINING)
    if not empty:
        journal.append(store.writer(), journal.FIRST_BASE_INDEX + 1, 7, journal.EntryKind.NO_OP, b"")
    store.commit()
    status = ClusterStatus(term=7, joining=True, last_log_index=journal.read_meta(store.writer()).last_index)
    assert ("is empty" in _why_not_waiting(status)) == empty
    assert must_wait(settings(THREE, join_only=True), store) == empty
