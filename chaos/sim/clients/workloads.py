"""The clients of a run: publishers, groups, replayers, an administrator; what they see is the history."""

from __future__ import annotations

import random
from collections.abc import Callable
from typing import Any

from holdfast.chaos.checker.cut_events import TakenCut
from holdfast.chaos.checker.history import History
from holdfast.chaos.sim.clients.actor import Actor
from holdfast.chaos.sim.clients.archiving import Archiver
from holdfast.chaos.sim.clients.backlogs import Backlog
from holdfast.chaos.sim.clients.callers import Caller, Calls
from holdfast.chaos.sim.clients.compaction import Rewriter
from holdfast.chaos.sim.clients.consumers import Consumer
from holdfast.chaos.sim.clients.crew import Crew, Hand, Rush
from holdfast.chaos.sim.clients.cuts import Cutter
from holdfast.chaos.sim.clients.erasers import Eraser, Vacuumer
from holdfast.chaos.sim.clients.filters import Filtered
from holdfast.chaos.sim.clients.floods import Flood, Plodder
from holdfast.chaos.sim.clients.gatekeepers import Gatekeeper
from holdfast.chaos.sim.clients.keyed_publishers import KeyedPublisher, KeyedTopic
from holdfast.chaos.sim.clients.machines import Busy, Colocated
from holdfast.chaos.sim.clients.old_data import OldPublisher
from holdfast.chaos.sim.clients.operators import Clerk, Desk, Operator
from holdfast.chaos.sim.clients.pausers import Pauser
from holdfast.chaos.sim.clients.poisoned import Deadly, Poisoned, Risky, Victim
from holdfast.chaos.sim.clients.publishers import Publisher, Straggler
from holdfast.chaos.sim.clients.quiet import Quiet
from holdfast.chaos.sim.clients.readers import Admin, Replayer
from holdfast.chaos.sim.clients.recallers import recall_actors
from holdfast.chaos.sim.clients.replays import replay_actors
from holdfast.chaos.sim.clients.routing import Repairer, RouteKeeper
from holdfast.chaos.sim.clients.tenants import Shared
from holdfast.chaos.sim.clients.timers import Delayer
from holdfast.chaos.sim.clients.transactors import Booking, Transactor
from holdfast.chaos.sim.clients.tuners import Tuner
from holdfast.chaos.sim.clients.withdrawers import Rejecter, Withdrawer
from holdfast.chaos.sim.clients.workers import Fleeting, Work, Worker
from holdfast.chaos.sim.plans.plan import (
    FIRST_EDITION,
    LEASES_EDITION,
    TIMED_KEYS_EDITION,
    Plan,
)
from holdfast.chaos.sim.services import Front
from holdfast.cluster.levels import LATEST
from holdfast.common.feature_levels import LOWEST_SERVED

#: Topic -> partitions. "short" keeps its last bytes only.
TOPICS = {"main": 2, "short": 1}
#: Comes and goes.
PASSING = "passing"

#: Guests that are a defined group: what it is, its members, and how their names begin.
_WORKS: dict[
    str, tuple[Callable[[random.Random], Work], Callable[[Front, History, str, Any], Worker], str]
] = {
    "workers": (Work, Worker, "w"),
    "transactors": (Booking, Transactor, "t"),
    "poisoned": (Risky, Poisoned, "d"),
    "once": (Fleeting, Worker, "o"),
    "operator": (Desk, Clerk, "e"),
    "crew": (Crew, Hand, "h"),
    "callers": (Calls, Caller, "f"),
    "tenants": (Shared, Worker, "m"),
    "filtered": (Filtered, Worker, "v"),
    "rush": (Rush, Hand, "rush"),
    "machines": (Busy, Colocated, "machine"),
    "deadly": (Deadly, Victim, "victim"),
    "quiet": (Quiet, Hand, "quiet"),
    "backlog": (Backlog, Hand, "backlog"),
}


def _keyed_publishers(front: Front, history: History, plan: Plan) -> list[Actor]:
    topic = KeyedTopic(front.cluster.world.stream("keyed"), has_timed_keys=plan.edition >= TIMED_KEYS_EDITION)
    actors: list[Actor] = [KeyedPublisher(front, history, name, topic) for name in ("k1", "k2")]
    if plan.level < LOWEST_SERVED:
        actors.append(OldPublisher(front, history, "k0", topic))
    return actors


def _cutters(front: Front, history: History, _: Plan) -> list[Actor]:
    cuts: list[TakenCut] = []
    return [Cutter(front, history, name, cuts) for name in ("u1", "u2")]


#: The clients of all other guests.
_PROGRAMS: dict[str, Callable[[Front, History, Plan], list[Actor]]] = {
    "keyed": _keyed_publishers,
    "floods": lambda front, history, _: [
        *(Flood(front, history, name) for name in ("x1", "x2")),
        Plodder(front, history, "x3", "g9", ["main"]),
    ],
    "gatekeepers": lambda front, history, _: [Gatekeeper(front, history, name) for name in ("a1", "a2")],
    "cuts": _cutters,
    "erasers": lambda front, history, _: [
        Eraser(front, history, "eraser"),
        Vacuumer(front, history, "vacuumer"),
    ],
    "routes": lambda front, history, _: [RouteKeeper(front, history, "router")],
    "compaction": lambda front, history, _: [Rewriter(front, history, "rewriter")],
    "timers": lambda front, history, _: [Delayer(front, history, name) for name in ("l1", "l2")],
    "replays": replay_actors,
    "archive": lambda front, history, _: [Archiver(front, history, "archiver")],
    "repairs": lambda front, history, _: [
        Repairer(front, history, f"mender{n}", owns=not n) for n in range(2)
    ],
    "withdrawals": lambda front, history, _: [
        Withdrawer(front, history, "withdrawer"),
        Rejecter(front, history, "rejecter"),
    ],
    "recalls": recall_actors,
}
#: Guests begin in this order. Another order would change what the saved plans do.
_ORDER = tuple(dict.fromkeys(("keyed", *_WORKS, *_PROGRAMS)))


class Workloads:
    """Runs the plan's guests, and some of the usual clients: 15 to 60 records a second, in bursts."""

    def __init__(self, front: Front, history: History, plan: Plan) -> None:
        rng = front.cluster.world.stream("workloads")
        topics = {"main": 0.7, "short": 0.3}
        rate = rng.choice((15.0, 30.0, 60.0))
        # Not all in every run: fewer clients leave more virtual time to faults.
        actors: list[tuple[float, Actor]] = [
            (1.0, Admin(front, history, "admin", TOPICS, "short", PASSING)),
            (1.0, Publisher(front, history, "p1", topics, rate * 0.6)),
            (0.5, Publisher(front, history, "p2", {**topics, PASSING: 0.1}, rate * 0.4)),
            (0.8, Consumer(front, history, "c1", "g1", ["main"])),
            (0.4, Consumer(front, history, "c2", "g1", ["main"])),
            (0.4, Consumer(front, history, "c3", "g2", ["main", "short"])),
            (0.8, Replayer(front, history, "r1", TOPICS, 1.0)),
        ]
        self.actors = [actor for chance, actor in actors if rng.random() < chance]
        self._front = front
        self._history = history
        self._plan = plan
        #: The defined groups of the run.
        self.works: list[Work] = []
        for guest in _ORDER:
            if guest in plan.guests:
                self.actors += (
                    self._staff(guest) if guest in _WORKS else _PROGRAMS[guest](front, history, plan)
                )
        #: The clients that have not begun.
        self.waiting = list(self.actors)

    def _staff(self, guest: str) -> list[Actor]:
        """Draw a guest's defined group, and return its publisher and members."""
        front, history = self._front, self._history
        make, member, name = _WORKS[guest]
        drawn = front.cluster.world.stream(guest)
        work = make(drawn)
        if self._plan.edition > FIRST_EDITION:
            work.draw_more(front.cluster.world.stream(f"{guest}/more"))
        if self._plan.edition >= LEASES_EDITION:
            work.draw_leases(front.cluster.world.stream(f"{guest}/leases"))
        if self._plan.load_steps is not None:
            work.lengthen_loads()
        self.works.append(work)
        rate = drawn.choice(work.rates)
        actors: list[Actor] = [
            Publisher(front, history, f"{name}p", {work.topic: 1.0}, rate, work.longest_burst)
        ]
        actors += [member(front, history, f"{name}{at + 1}", work) for at in range(work.members)]
        if isinstance(work, Desk):
            actors.append(Operator(front, history, "operator", work))
        if isinstance(work, Crew) and work.max_leases:
            actors.append(Tuner(front, history, f"{name}t", work))
        if isinstance(work, Calls):
            work.clock_gain_s = self._plan.clock_gain_s
            if work.has_stream:
                actors.append(Worker(front, history, f"{name}s", work))
        if "pauses" in self._plan.guests:
            actors.append(Pauser(front, history, work.group))
        return actors

    @property
    def names(self) -> list[str]:
        """Of all clients, as links know them."""
        return [actor.name for actor in self.actors]

    def start(self, level: int = LATEST) -> None:
        """Start the waiting clients that a cluster of this feature level can serve."""
        for actor in [actor for actor in self.waiting if actor.needed_level <= level]:
            self.waiting.remove(actor)
            actor.begin()

    def ebb(self) -> None:
        """Those end who publish more than fits: a follower that lacks the log could never catch up."""
        for actor in self.actors:
            if isinstance(actor, Flood):
                actor.finish()

    def settle(self) -> None:
        """Nothing is published any more; those who consume go on, and acknowledge everything."""
        for actor in self.actors:
            if isinstance(actor, Consumer | Worker | Operator):
                actor.settle()
            else:
                actor.finish()

    @property
    def settled(self) -> bool:
        """All are done but those who consume, and nobody moves a group any more."""
        if any(actor.busy for actor in self.actors if isinstance(actor, Operator)):
            return False
        return all(actor.done for actor in self.actors if not isinstance(actor, Consumer | Worker | Operator))

    @property
    def staffed(self) -> bool:
        """Every member of the defined group is there, and the brokers know it."""
        return all(actor.at_work for actor in self.actors if isinstance(actor, Worker))

    @property
    def kept_out_by_damage(self) -> bool:
        """Return whether members are away, and a broker that asks for a new disk has refused each of them."""
        away = [actor for actor in self.actors if isinstance(actor, Worker) and not actor.at_work]
        return bool(away) and all(actor.met_damage for actor in away)

    def straggler(self) -> Straggler:
        """One more client, which publishes now and then what everybody has to come to the end of."""
        straggler = Straggler(self._front, self._history, "s1", {"main": 1.0}, 1.0)
        self.actors.append(straggler)
        straggler.begin()
        return straggler

    @property
    def reads(self) -> dict[str, list[str]]:
        """Group -> the topics that its members read."""
        reads: dict[str, list[str]] = {}
        for actor in self.actors:
            if isinstance(actor, Consumer):
                known = reads.setdefault(actor.group, [])
                known += [topic for topic in actor.topics if topic not in known]
        return reads

    def finish(self) -> None:
        """All come to an end in good order."""
        for actor in self.actors:
            actor.finish()

    @property
    def finished(self) -> bool:
        return all(actor.done for actor in self.actors)

    def __repr__(self) -> str:
        return f"Workloads({', '.join(map(repr, self.actors))})"
