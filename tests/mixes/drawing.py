"""Draws mixes from the table, so that pairs of choices which have not met yet meet soon."""

from __future__ import annotations

import random
from dataclasses import dataclass
from functools import cache
from itertools import combinations

from .table import TABLE, VALUE_EXCLUDES, VALUE_NEEDS

CHOICES = [f"{name}={label}".rstrip("=") for name, entry in TABLE.items() for label in entry.values]
#: A mix has about this share of the table's names. Fuller mixes would hide faults behind their exceptions.
_DENSITY = 0.3
#: A mix begins with up to this many pairs that have not met yet.
_NEW_PAIRS = 6


def name_of(choice):
    return choice.partition("=")[0]


@dataclass(frozen=True)
class Mix:
    """Holds the choices of one run, and the seed of everything else that the run draws."""

    seed: int
    choices: frozenset[str]

    @classmethod
    def parse(cls, text):
        """Read what ``str`` wrote, and add the choices that the given ones need."""
        seed, *choices = text.split()
        assert set(choices) <= set(CHOICES), set(choices) - set(CHOICES)
        return cls(int(seed), completed(frozenset(choices)))

    def __str__(self):
        return " ".join([str(self.seed), *(it for it in CHOICES if it in self.choices)])

    def has(self, *names):
        """Tell whether one of these names or choices is drawn."""
        return _has(self.choices, names)

    def get(self, name, default=None):
        """Return the value that is drawn for a name."""
        labels = (it.partition("=")[2] for it in self.choices if name_of(it) == name)
        return next((TABLE[name].values[label] for label in labels), default)


@cache
def _matching(names):
    return frozenset(it for it in CHOICES if it in names or name_of(it) in names)


def _has(choices, names):
    return not _matching(names).isdisjoint(choices)


@cache
def _conflicts(choice):
    name = name_of(choice)
    return _matching((name, *TABLE[name].excludes.split(), *VALUE_EXCLUDES.get(choice, "").split())) - {
        choice
    }


def completed(choices, rng=None):
    """Return the choices together with those that they need, or None if they cannot be drawn together."""
    if any(not _conflicts(it).isdisjoint(choices) for it in choices):
        return None
    for choice in sorted(choices):
        for need in (*TABLE[name_of(choice)].needs, *VALUE_NEEDS.get(choice, ())):
            if not _has(choices, names := tuple(need.split())):
                ways = sorted(_matching(names))
                found = (
                    completed(choices | {it}, rng) for it in (rng.sample(ways, len(ways)) if rng else ways)
                )
                return next(filter(None, found), None)
    return choices


def pairs_of(choices):
    return set(combinations(sorted(choices), 2))


@cache
def allowed_pairs():
    """Return all pairs of choices that some mix can have."""
    return frozenset(pair for pair in pairs_of(CHOICES) if completed(frozenset(pair)))


def draw(seed, missing):
    """Draw a mix that has some of the missing pairs."""
    rng = random.Random(seed)
    choices = frozenset()
    for wanted in (
        *rng.sample(sorted(missing), min(len(missing), _NEW_PAIRS)),
        *zip(rng.sample(CHOICES, 60)),
    ):
        if len(choices) < _DENSITY * len(TABLE):
            choices = completed(choices.union(wanted), rng) or choices
    return Mix(seed, choices)
