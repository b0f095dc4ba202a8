"""What `holdfast cluster` commands say of brokers that are away, or of another cluster."""

from __future__ import annotations

import asyncio
import time
from itertools import count
from types import SimpleNamespace

import grpc
import pytest

from holdfast import connect
from holdfast.cli.actions.member_checks import still_to_remove
from holdfast.cli.commands import cluster_changes
from holdfast.cli.output.cluster_health import check_health, describe_status
from holdfast.client.transport.survey import NoAnswer, Survey
from holdfast.cluster.levels import LATEST
from holdfast.errors import FailedPreconditionError, NoLeaderError, UnavailableError
from holdfast.operations.findings import of_replication
from holdfast.operations.links import health_after_election
from holdfast.v1 import cluster_pb2
from holdfast.v1.methods import Cluster
from tests.support.clocks import in_virtual_time

LEADER, FOLLOWER = 3, 1
REFUSED = NoAnswer(UnavailableError(""), grpc.StatusCode.UNAVAILABLE, "connection refused")


def status(node_id: str, role: int, history: bytes, term: int, *members: str) -> cluster_pb2.ClusterStatus:
    return cluster_pb2.ClusterStatus(
        node_id=node_id,
        role=role,  # type: ignore[arg-type]
        leader_id=node_id if role == LEADER else "n2",
        history=history,
        term=term,
        level=LATEST,
        highest_level=LATEST,
        members=[cluster_pb2.Member(node_id=each, client_address=each, connected=True) for each in members],
    )


@pytest.fixture
def answers(monkeypatch: pytest.MonkeyPatch) -> dict[str, cluster_pb2.ClusterStatus]:
    """What brokers answer, by address."""
    found: dict[str, cluster_pb2.ClusterStatus] = {}

    async def ask(_survey, addresses, method, _request):
        if method is Cluster.GetStatus:
            return {at: found[at.removesuffix(":1")] for at in addresses}
        return dict.fromkeys(addresses, NoAnswer(UnavailableError(""), grpc.StatusCode.UNIMPLEMENTED, ""))

    monkeypatch.setattr(Survey, "ask", ask)
    return found


def health_at(node_id, **options):
    return asyncio.run(connect(f"{node_id}:1").cluster_health(**options))


def test_a_broker_that_went_on_alone_and_its_old_cluster_are_both_shown(answers) -> None:
    answers |= {
        "n1": status("n1", LEADER, b"new", 9, "n1"),
        "n2": status("n2", LEADER, b"old", 7, "n1", "n2", "n3"),
        "n3": status("n3", FOLLOWER, b"old", 7, "n1", "n2", "n3"),
    }
    view = health_at("n2")
    assert [node.node_id for node in view.brokers] == ["n1", "n2", "n3"]
    assert view.problem.startswith("n2 and n1 lead clusters of their own")
    assert view.problem.index("holdfast export") < view.problem.index("empty their")


def test_a_deposed_leader_does_not_count_as_another_cluster(answers) -> None:
    answers |= {
        node: status(node, LEADER, b"same", term, "n1", "n2") for node, term in (("n1", 3), ("n2", 4))
    }
    assert health_at("n1").problem == ""


def test_the_wait_for_a_new_broker_ends_when_it_dies(answers, monkeypatch) -> None:
    leader = status("n1", LEADER, b"h", 1, "n1", "n2")
    leader.members[1].connected, leader.members[1].learner = False, True
    answers |= {"n1": leader, "n2": REFUSED}
    view = health_at("n1")
    seconds = count()
    monkeypatch.setattr(time, "monotonic", lambda: float(next(seconds)))
    monkeypatch.setattr(time, "sleep", lambda _: None)
    with pytest.raises(UnavailableError, match="has not reached n2 for 10 s"):
        cluster_changes._follow(SimpleNamespace(cluster_health=lambda **_: view), ["n2"])


def three(answers, history_of_n1=b"same") -> None:
    members = ("n1", "n2", "n3")
    answers |= {
        node: status(node, LEADER if node == "n2" else FOLLOWER, b"same", 1, *members) for node in members
    }
    answers["n1"].history = history_of_n1


def test_the_status_counts_the_voters_that_may_still_fail(answers) -> None:
    three(answers)
    assert health_at("n1").may_fail == 1
    answers["n3"].joining = True
    assert health_at("n1").may_fail == 0
    answers["n3"].joining, answers["n2"].members[2].connected = False, False
    assert health_at("n1").may_fail == 0


@pytest.mark.parametrize("history", [b"old", b""])
def test_the_status_names_the_broker_that_has_the_only_copy(answers, history) -> None:
    three(answers, history)
    answers["n1"].leader_id = ""
    answers["n2"].other_histories.append("n1")
    view = health_at("n2")
    assert [node.role for node in view.brokers] == ["foreign", "leader", "follower"]
    with pytest.raises(
        FailedPreconditionError, match="only copy of the earlier records is on n1: stop n2, n3"
    ):
        check_health(view)
    with pytest.raises(FailedPreconditionError, match="another history than n1"):
        asyncio.run(connect("n2:1").replica_digests())


def test_the_status_says_what_to_do_when_empty_brokers_wait_for_a_survivor(answers) -> None:
    three(answers)
    for node, answer in answers.items():
        answer.role, answer.leader_id = FOLLOWER, ""
        if node != "n1":
            answer.joining, answer.history = True, b""
    assert "recover" not in health_at("n1").problem, "during a founding, nothing is committed yet"
    answers["n1"].commit_index = 7
    with pytest.raises(NoLeaderError, match=r"only copy of the records is on n1.*holdfast recover"):
        check_health(health_at("n1"))


@pytest.mark.parametrize("members", [(), ("n1", "n2")], ids=["--join", "members"])
def test_the_status_advises_the_volume_and_then_a_recovery_if_one_of_two_voters_is_empty(answers, members):
    answers["n1"] = status("n1", FOLLOWER, b"h", 3, "n1", "n2", "n3")
    answers["n2"] = status("n2", FOLLOWER, b"", 0, *members)
    answers["n3"] = status("n3", FOLLOWER, b"h", 3, "n1", "n2", "n3")
    answers["n1"].members[2].learner, answers["n1"].commit_index = True, 7
    for node, answer in answers.items():
        answer.leader_id, answer.joining = "", node != "n1"
    with pytest.raises(NoLeaderError, match=r"mount the volume of n2.*recover` on n1.*keeps all records"):
        check_health(health_at("n1"))


def test_a_removal_begins_with_the_dead_and_keeps_a_majority() -> None:
    five = status("n1", LEADER, b"h", 1, "n1", "n2", "n3", "n4", "n5")
    five.members[3].connected = five.members[4].connected = False
    assert still_to_remove(five, ["n2", "n5", "n2"]) == ["n5", "n2"]
    with pytest.raises(FailedPreconditionError, match="n4, n5 cannot be reached"):
        still_to_remove(five, ["n2", "n3"])


@pytest.mark.parametrize(
    ("highest", "blockers", "advice"),
    [
        (LATEST, [{"node_id": "n1", "reason": "is away"}], "n1 is away.*cluster upgrade --without NODE`"),
        (LATEST, [], "now, run `holdfast cluster upgrade`, with `--without` for each"),
        (10, [], "to release 1.4, and then run `holdfast cluster upgrade`"),
    ],
)
def test_a_cluster_below_level_11_says_what_it_waits_for(answers, highest, blockers, advice) -> None:
    names = ("n1", "n2", "n3")
    low = cluster_pb2.ClusterStatus(
        level=10, highest_level=highest, level_blockers=blockers, level_rises_at_us=1
    )
    for name in names:
        answers[name] = status(name, LEADER if name == "n2" else FOLLOWER, b"h", 2, *names)
        answers[name].MergeFrom(low)
    health = health_at("n2", readiness=True)
    with pytest.raises(FailedPreconditionError, match=f"level 10, and serves no clients.*{advice}"):
        check_health(health)
    assert all("waits for feature level 11" in each.unready for each in health.brokers)
    assert [line for line in describe_status(health) if isinstance(line, str)] == ["feature level 10"]


def test_brokers_behind_a_proxy_without_a_readiness_check_are_judged_by_their_lag(answers) -> None:
    names = ("n1", "n2", "n3")
    answers |= {name: status(name, LEADER if name == "n2" else FOLLOWER, b"h", 2, *names) for name in names}
    answers["n2"].members[2].lag_entries = 5_000
    assert [each.unready for each in health_at("n2", readiness=True).brokers] == ["", "", "has not caught up"]


def test_a_member_that_only_the_leader_knows_is_asked_too(answers) -> None:
    three(answers)
    del answers["n1"].members[2]
    assert [each.role for each in health_at("n1").brokers] == ["follower", "leader", "follower"]


def test_a_broker_that_answers_but_does_not_replicate_is_a_finding(answers) -> None:
    three(answers)
    assert not list(of_replication(health_at("n1")))
    answers["n2"].members[0].connected, answers["n3"].joining = False, True
    titles = [finding.title for finding in of_replication(health_at("n1"))]
    assert titles == ["The leader cannot reach broker n1", "Broker n3 does not vote yet"]


@pytest.mark.parametrize(
    ("follower", "leader", "advice"),
    [
        ("1.3.0", "2.0.0", "n1 runs a release before 1.4"),
        ("2.0.0", "1.3.0", "n2 runs a release before 1.4"),
        ("1.3.0", "1.4.0", "Check the network"),
        ("1.4.0", "2.0.0", "Check the network"),
    ],
)
def test_the_network_is_not_blamed_for_releases_that_refuse_each_other(
    answers, follower, leader, advice
) -> None:
    three(answers)
    for name, version in (("n1", follower), ("n2", leader)):
        answers[name].version, answers[name].highest_level = version, LATEST if version == "2.0.0" else 11
    answers["n2"].members[0].connected = False
    (finding,) = of_replication(health_at("n3"))
    assert finding.advice.startswith(advice)


@pytest.mark.parametrize("is_election", [False, True])
@in_virtual_time
async def test_a_connected_broker_that_knows_no_leader_is_a_finding_unless_it_hears_of_one_soon(
    answers, is_election
) -> None:
    three(answers)
    answers["n1"].leader_id = ""
    if is_election:
        asyncio.get_running_loop().call_later(0.5, setattr, answers["n1"], "leader_id", "n2")
    titles = [finding.title for finding in of_replication(await health_after_election(connect("n2:1")))]
    assert titles == ([] if is_election else ["The leader cannot reach broker n1"])
