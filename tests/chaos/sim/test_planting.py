"""Planted bugs replace only names that exist and are public."""

from __future__ import annotations

import ast
from pathlib import Path

import pytest

from holdfast.chaos.sim import sabotage
from holdfast.chaos.sim.bugs.planting import replaced, together

SABOTAGE_FILE = Path(sabotage.__file__)


class Part:
    size: int

    def __init__(self) -> None:
        self.size = 1

    def work(self) -> str:
        return self._how()

    def _how(self) -> str:
        return "careful"


class Derived(Part):
    pass


@pytest.mark.parametrize("owner", [Part, Derived])
def test_a_public_method_is_replaced_and_put_back(owner: type[Part]) -> None:
    before = dict(vars(owner))
    with replaced(owner, "work", lambda _: "careless"):
        assert owner().work() == "careless"
    assert vars(owner) == before


def test_a_constructor_and_an_annotated_attribute_can_be_replaced() -> None:
    with replaced(Part, "__init__", lambda _: None), replaced(Part, "size", property(lambda _: 2)):
        assert Part().size == 2
    assert Part().size == 1


@pytest.mark.parametrize("name", ["_how", "__how", "_Part__how"])
def test_a_private_name_is_refused(name: str) -> None:
    with pytest.raises(ValueError, match=f"Part.{name} is private"), replaced(Part, name, None):
        pass


def test_a_missing_name_is_refused_and_nothing_stays_planted() -> None:
    both = together(replaced(Part, "work", None), replaced(Part, "renamed", None))
    with pytest.raises(AttributeError, match=r"Part\.renamed does not exist"), both:
        pass
    assert Part().work() == "careful"
    assert not hasattr(Part, "renamed")


@pytest.mark.parametrize("name", sabotage.SABOTAGES)
def test_every_planted_bug_finds_its_seams(name: str) -> None:
    with sabotage.SABOTAGES[name].planted():
        pass


@pytest.mark.parametrize(
    "path", [SABOTAGE_FILE, *sorted(SABOTAGE_FILE.parent.glob("*_bugs.py"))], ids=lambda path: path.name
)
def test_no_planted_bug_reads_or_writes_a_private_attribute(path: Path) -> None:
    used = {node.attr for node in ast.walk(ast.parse(path.read_text())) if isinstance(node, ast.Attribute)}
    private = {name for name in used if name.startswith("_") and not name.endswith("__")}
    assert private <= {"_replace"}  # a public method of named tuples
