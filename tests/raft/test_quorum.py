"""The quorum functions agree with a search through all sets of voters."""

from itertools import combinations, product

import pytest

from holdfast.cluster.raft.membership import quorum


def majorities(voters):
    sizes = [size for size in range(voters + 1) if quorum.is_majority(size, voters)]
    return [set(chosen) for size in sizes for chosen in combinations(range(voters), size)]


@pytest.mark.parametrize("voters", range(1, 7))
def test_majorities_share_a_voter_also_across_a_change_of_one_voter(voters):
    assert all(one & other for one, other in combinations(majorities(voters) + majorities(voters + 1), 2))
    assert (quorum.majority(voters) - 1) * 2 <= voters


@pytest.mark.parametrize("voters", range(1, 6))
def test_the_position_of_a_majority_is_the_best_that_any_majority_has_reached(voters):
    for positions in product(range(3), repeat=voters):
        best = max(min(positions[voter] for voter in chosen) for chosen in majorities(voters))
        assert quorum.reached_by_majority(positions) == best
