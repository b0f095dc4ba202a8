"""The comparison of stored digests finds a quiet partition that differs, and never blames a busy one."""

from random import Random
from unittest.mock import Mock

import pytest

from holdfast import PartitionDigest
from holdfast.operations.replicas import compare_replicas, of_digests
from holdfast.storage.damage import MOVE_ASIDE

NODES = ("n1", "n2", "n3")


class Replicas:
    """Answers for three brokers that apply one log, each at a drawn index from the cluster's commit index on.

    Args:
        state_at: returns a broker's end offset and digest for each topic at a log index.
    """

    def __init__(self, seed, state_at, *, lead=6, learners=()):
        self.rng, self.state_at, self.lead, self.committed = Random(seed), state_at, lead, 10
        self.members = [Mock(node_id=node, learner=node in learners) for node in NODES]

    async def cluster_health(self, timeout):
        return Mock(info=Mock(members=self.members))

    async def replica_digests(self, topic, timeout):
        indexes = {node: self.committed + self.rng.randrange(self.lead) for node in NODES}
        self.committed = max(indexes.values())
        return {
            node: [
                PartitionDigest(
                    topic=name,
                    partition=0,
                    start_offset=0,
                    end_offset=end,
                    digest=digest,
                    applied_index=index,
                )
                for name, (end, digest) in self.state_at(node, index).items()
            ]
            for node, index in indexes.items()
        }


def healthy(node, index):
    found = {"quiet": (5, b"q"), "busy": (index, b"%d" % index), "slow": (index // 7, b"%d" % (index // 7))}
    if index % 4 < 2:
        # Each incarnation of this topic has one record, but another one.
        found["short-lived"] = 1, b"%d" % (index // 4)
    return found


async def test_no_partition_of_healthy_brokers_is_called_different():
    for seed in range(2_000):
        view = await compare_replicas(Replicas(seed, healthy), "", 1, rounds=2 + seed % 4)
        assert list(of_digests(view)) == []


@pytest.mark.parametrize("odd", [(5, b"other"), (6, b"longer")])
async def test_a_quiet_partition_that_differs_is_found_beside_busy_ones(odd):
    def state_at(node, index):
        return healthy(node, index) | ({"quiet": odd} if node == "n2" else {})

    for seed in range(50):
        (finding,) = of_digests(await compare_replicas(Replicas(seed, state_at), "", 1, rounds=2))
        assert finding.title.endswith("in 1 partition, such as partition 0 of quiet")
        assert finding.advice.startswith("The other brokers agree, so refill n2. ")


async def test_a_missing_topic_is_found_at_one_index():
    def state_at(node, index):
        return {"quiet": (5, b"q")} | ({} if node == "n3" else {"lost": (0, b"")})

    view = await compare_replicas(Replicas(1, state_at, lead=1), "", 1)
    assert [row.topic for row in view.differing] == ["lost"]


async def test_without_a_majority_the_operator_chooses():
    view = await compare_replicas(Replicas(1, lambda node, _: {"t": (1, node.encode())}), "", 1)
    assert view.cure().startswith("No majority agrees, so choose the broker to keep")
    assert MOVE_ASIDE.replace("this broker", "it") in view.cure()


@pytest.mark.parametrize(
    ("digests", "learners", "needs_third"),
    [
        ("abc", ["n3"], True),
        ("aba", ["n3"], True),
        ("aab", ["n3"], False),
        ("abc", [], False),
        ("abc", ["n2", "n3"], False),
    ],
)
async def test_one_of_two_voters_is_refilled_only_beside_a_third(digests, learners, needs_third):
    def state_at(node, index):
        return {"t": (1, digests[NODES.index(node)].encode())}

    view = await compare_replicas(Replicas(1, state_at, learners=learners), "", 1)
    assert ("Before you stop a voter, add a third" in view.cure()) == needs_third
