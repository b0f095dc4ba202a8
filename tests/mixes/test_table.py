"""The table names every option and action of a group, and each of its choices can be drawn."""

import inspect
from dataclasses import fields
from pathlib import Path

from holdfast import Client, GroupDefinition, subscriber

from .actions import Operator
from .drawing import CHOICES, Mix, allowed_pairs, completed, draw
from .table import ACTIONS, EXCUSED, IN_EVERY_RUN, OPTIONS, REPLAY_OPTIONS

#: Every call in these modules of the client concerns groups. So does any other call that takes a group.
MODULES = {"groups", "resolving", "replays", "dead_letters", "joining", "receiving"}


def parameters(function):
    return set(inspect.signature(function).parameters) - {"self"}


def names_of_the_product(client=Client):
    calls = inspect.getmembers(client, inspect.isfunction)
    return (
        (parameters(subscriber) - {"group"})
        | {field.name for field in fields(GroupDefinition)}
        | {f"replay.{name}" for name in parameters(client.start_replay)}
        | {
            name
            for name, call in calls
            if not name.startswith("_")
            and (
                call.__module__.rpartition(".")[2] in MODULES
                or "group" in name
                or "group" in parameters(call)
            )
        }
    )


def unknown(names):
    return names - {*OPTIONS, *REPLAY_OPTIONS, *ACTIONS, *IN_EVERY_RUN, *EXCUSED}


def test_each_option_and_action_is_drawn_or_excused():
    assert not unknown(names_of_the_product()), "draw these in tests/mixes/table.py, or excuse them there"


def test_a_new_option_or_action_is_noticed():
    class Newer(Client):
        async def start_replay(self, name, group, *, speed): ...

        async def freeze(self, group): ...

    assert unknown(names_of_the_product(Newer)) == {"replay.speed", "freeze"}


def test_no_excuse_is_left_over():
    assert {*EXCUSED, *IN_EVERY_RUN} <= names_of_the_product()
    assert not EXCUSED.keys() & {*OPTIONS, *REPLAY_OPTIONS, *ACTIONS, *IN_EVERY_RUN}


def test_the_runs_make_the_calls_that_the_table_names():
    sources = "".join(file.read_text() for file in Path(__file__).parent.glob("[!t]*.py"))
    calls = {*ACTIONS, *IN_EVERY_RUN} & names_of_the_product()
    assert [name for name in calls if f".{name}(" not in sources and f"({name}(" not in sources] == []
    assert [name for name in ACTIONS if not hasattr(Operator, name)] == []


def test_each_choice_can_be_drawn():
    assert [choice for choice in CHOICES if not completed(frozenset([choice]))] == []


def test_a_mix_has_what_its_choices_need_and_can_be_repeated_from_its_text():
    for seed in range(20):
        mix = draw(seed, allowed_pairs())
        assert Mix.parse(str(mix)) == mix == draw(seed, allowed_pairs())
