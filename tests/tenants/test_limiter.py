"""The limiter's rules hold at rates and with crowds that a run with real handlers cannot afford."""

import random
from collections import Counter

import pytest

from holdfast.cluster.delivery.partition.limiter import WHOLE, Claimant, Limiter
from holdfast.cluster.delivery.partition.rates import Rate


class Crowd:
    """Holds claimants that always want more. Each fetches when it is woken, and again after each success."""

    def __init__(self, rate, live, replays=0, credits=1_000, lateness=0.0):
        self.limiter, self.got, self.now = Limiter(), Counter(), 0.0
        self.limiter.redefine(Rate.of(rate))
        self._credits, self._lateness, self._rng = credits, lateness, random.Random(1)
        self.claimants = [self._claimant(number >= live) for number in range(live + replays)]
        self._woken = list(self.claimants)
        self.asleep = set()

    def _claimant(self, is_replay):
        def resume(_):
            self._woken.append(claimant)
            return self._credits

        claimant = Claimant(is_replay, resume)
        return claimant

    def run(self, seconds):
        end, limiter = self.now + seconds, self.limiter
        while self.now < end:
            limiter.advance(self.now)
            woken, self._woken = [it for it in self._woken if it not in self.asleep], []
            for claimant in self._rng.sample(woken, len(woken)):
                if records := min(limiter.room(WHOLE, claimant), self._credits):
                    limiter.spend(WHOLE, claimant, records)
                    self.got[claimant] += records
                    self._woken.append(claimant)
                else:
                    limiter.wait(WHOLE, claimant)
                limiter.end_turns(claimant)
            due = self.now if self._woken else min(limiter.next_time() or self.now, end)
            self.now = max(due, self.now) + self._lateness
        return self.got.total()


@pytest.mark.parametrize("rate", [2, 40, 5_000])
def test_a_replay_gets_a_tenth_of_the_rate_however_many_members_it_has(rate):
    crowd = Crowd(rate, live=1, replays=3, lateness=0.001)
    seconds = 100 if rate == 2 else 10
    total = crowd.run(seconds)
    assert 0.95 * rate * seconds <= total <= rate * (seconds + 0.1) + 1
    assert 0.085 <= 1 - crowd.got[crowd.claimants[0]] / total <= 0.115


def test_many_small_members_reach_the_rate_together_on_a_slow_leader():
    crowd = Crowd(1_000, live=100, credits=2, lateness=0.02)
    assert 2_850 <= crowd.run(3) <= 3_100
    assert min(crowd.got[it] for it in crowd.claimants) >= 20


def test_a_member_that_never_fetches_costs_the_others_one_turn():
    crowd = Crowd(1, live=2)
    crowd.run(4.5)
    crowd.asleep.add(crowd.claimants[0])
    before = crowd.got[crowd.claimants[1]]
    crowd.run(10)
    assert crowd.got[crowd.claimants[1]] - before == 10


@pytest.mark.parametrize(("pause", "is_kept"), [(0.1, True), (1.1, False)])
def test_a_recalled_record_keeps_its_turn_beside_a_replay_for_a_short_pause(pause, is_kept):
    crowd = Crowd(1 / 60, live=1, replays=1)
    limiter, (live, replay) = crowd.limiter, crowd.claimants
    limiter.spend(WHOLE, live, 1)
    limiter.wait(WHOLE, replay)
    limiter.refund(WHOLE, live, 1, 0.0)
    limiter.advance(pause)
    assert (limiter.room(WHOLE, live), limiter.room(WHOLE, replay)) == (is_kept, not is_kept)


@pytest.mark.parametrize(("rate", "more"), [(1 / 60, 1), (1 / 900, 0), (0, 1_000)])
def test_a_changed_rate_counts_from_the_last_record(rate, more):
    crowd = Crowd(1 / 720, live=1, lateness=0.5)
    assert crowd.run(600) == 1
    crowd.limiter.redefine(Rate.of(rate))
    assert crowd.run(0.5) == 1 + more


def test_retries_and_first_attempts_alternate_by_half_bursts():
    limiter, claimant = Limiter(), Claimant(False, lambda _: 1)
    limiter.redefine(Rate.of(100))
    assert limiter.retries_first(WHOLE, claimant) == 5
    limiter.spend(WHOLE, claimant, 0, 9)
    assert limiter.retries_first(WHOLE, claimant) == 0
    limiter.spend(WHOLE, claimant, 3)
    assert limiter.retries_first(WHOLE, claimant) == 3


def test_a_claimant_that_has_left_is_forgotten():
    crowd = Crowd(10, live=2, replays=1)
    crowd.run(3)
    for claimant in crowd.claimants:
        crowd.limiter.leave(claimant)
    crowd.limiter.advance(crowd.now + 10)
    assert [name for name, held in vars(crowd.limiter).items() if isinstance(held, dict | set) and held] == []
