"""Which brokers count as the cluster when their histories differ."""

from __future__ import annotations

from holdfast.client.model.cluster_health import Node, view_of
from holdfast.v1 import cluster_pb2


def broker(node_id, leader_id, term, history, members=("n1", "n2", "n3")):
    status = cluster_pb2.ClusterStatus(
        node_id=node_id,
        leader_id=leader_id,
        term=term,
        history=history,
        role=cluster_pb2.ROLE_LEADER if node_id == leader_id else cluster_pb2.ROLE_FOLLOWER,
        members=[cluster_pb2.Member(node_id=member) for member in members],
    )
    return Node(node_id, node_id, status)


def view(*nodes):
    return view_of({node.node_id: node for node in nodes})


def test_a_stray_leader_with_a_higher_term_does_not_make_the_majority_foreign():
    found = view(
        broker("n1", "n1", 1, b"a"), broker("n2", "n1", 1, b"a"), broker("n3", "n3", 2, b"b", ["n3"])
    )
    assert (found.leader_id, found.strangers) == ("n1", ["n3"])
    assert [node.role for node in found.nodes] == ["leader", "follower", "leader"]


def test_brokers_without_a_history_do_not_outnumber_a_newer_term():
    found = view(broker("n1", "n1", 1, b""), broker("n2", "n1", 1, b""), broker("n3", "n3", 2, b"a"))
    assert found.leader_id == "n3"
