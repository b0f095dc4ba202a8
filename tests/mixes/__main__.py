"""Runs mixes outside pytest, and shortens each mix that breaks a promise.

usage: python -m tests.mixes SEED ROUNDS    (draws so many mixes)
       python -m tests.mixes "SEED CHOICE ..."    (runs one mix, and prints its calls)
"""

import asyncio
import logging
import sys
from unittest.mock import patch

from holdfast.client.handlers import runner

from .drawing import Mix, allowed_pairs, completed
from .rounds import Rounds
from .run import run
from .table import SWEEP


def _rule_of(history):
    return history.violations[0].partition(":")[0] if history.violations else None


async def _shorten(history):
    """Leave out each choice without which the mix still breaks the same rule."""
    for choice in sorted(history.mix.choices) * 2:
        fewer = history.mix.choices - {choice}
        if fewer != history.mix.choices and completed(fewer) == fewer:
            shorter = await run(Mix(history.mix.seed, fewer))
            history = shorter if _rule_of(shorter) == _rule_of(history) else history
    return history


async def _show(text):
    history = await run(Mix.parse(text))
    lines = [*history.events, *((at, f"{name} is {size:g}") for at, name, size in history.limits)]
    lines += [(it.at, f"  {'replay ' * it.is_replayed}sent {it.item}") for it in history.deliveries]
    for it in history.handlings:
        call = f"{it.worker} {'replay ' * it.is_replayed}call {it.call}, attempt {it.attempt}"
        lines.append((it.began, f"{call}: {it.item}: {it.outcome} at {it.ended:.2f}"))
    for at, line in sorted(lines, key=lambda it: it[0]):
        print(f"{at:8.2f} {line}")
    print(*history.violations, sep="\n")
    return bool(history.violations)


async def _search(seed, count):
    rounds, rules = Rounds(seed), set()
    for _ in range(count):
        history = await rounds.next()
        if history.violations:
            print(f'"{history.mix}"\n    {history.violations[0]}', flush=True)
        if history.violations and _rule_of(history) not in rules:
            rules.add(_rule_of(history))
            print(f'    shorter: "{(await _shorten(history)).mix}"', flush=True)
    print(
        f"{count} mixes: {len(allowed_pairs() - rounds.missing)} of {len(allowed_pairs())} pairs took effect"
    )
    return bool(rules)


if __name__ == "__main__":
    logging.disable(logging.CRITICAL)
    with patch.object(runner, "SWEEP", SWEEP):
        sys.exit(asyncio.run(_search(*map(int, sys.argv[1:])) if sys.argv[2:] else _show(sys.argv[1])))
