"""Chooses those tests of a release that use only public interfaces, by reading their source."""

from __future__ import annotations

import ast
import re
from collections.abc import Iterator
from importlib.util import resolve_name
from pathlib import Path

#: These folders test the repository and its tools, and not the product.
_TOOL_FOLDERS = {"benchmarks", "chaos", "deploy", "last_release", "repository"}
_TOOL_USE = re.compile(r'"git"|^from scripts\b', re.MULTILINE)
_OWN_PACKAGES = {"holdfast", "tests", "scripts", "benchmarks"}
_PUBLIC_MODULE = re.compile(
    r"holdfast(\.(apply|backup|conditions|errors|headers|inbox|outbox|records|rpc\.broker"
    r"|testing(\.django|\.fixtures)?|integrations(\.\w+)*|v1(\.\w+)?))?"
)
#: These modules only start servers, or run commands and handlers as a user would.
_HARNESS = re.compile(
    r"holdfast\.cli\.run|holdfast\.chaos\.(console|ports|postgres|proc|processes|released|security|s3\.\w+)"
    r"|tests\.support\.(advice|brokers|commands|seeds|steady_machine)"
)
_EXAMPLES = re.compile(r'/ "examples[/"]')
#: This finds `bus._connection`, `setattr(bus, "_connection", ...)` and `patch("holdfast.client.LIMIT")`.
_PRIVATE_USE = re.compile(
    r"(?<!self)(?<!\bos)\._(?!asdict|replace)[a-zA-Z]"
    r"|attr\([\w.]+, '_[a-zA-Z]|(attr|patch)\('holdfast\."
)
#: A release's tests take only earlier releases from Git, and the programs of those need not work any more.
_EARLIER_RELEASE = re.compile(r"\breleased(\.(source|[A-Z])|_tree)")


def public_tests(tree: Path) -> dict[str, list[str]]:
    """Map each chosen file of a tree to the names of its chosen test functions and classes."""
    imports, chosen = _Imports(tree), {}
    for file in sorted(tree.glob("tests/*/**/test_*.py")):
        path, source = file.relative_to(tree), file.read_text()
        if path.parts[1] in _TOOL_FOLDERS or _TOOL_USE.search(source):
            continue
        if _EXAMPLES.search(source) or imports.are_public(file):
            chosen[path.as_posix()] = _choose(ast.parse(source))
    return {file: names for file, names in chosen.items() if names}


def _choose(module: ast.Module) -> list[str]:
    """Return the names of a file's tests that use nothing private, and run no earlier release."""
    tests = [
        node
        for node in module.body
        if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef | ast.ClassDef)
        and node.name.lower().startswith("test")
    ]
    # Any test may use a helper, and a decorator runs when the file is imported.
    shared = [node for node in module.body if node not in tests]
    decorators = [each for test in tests for each in test.decorator_list]
    if any(_EARLIER_RELEASE.search(ast.unparse(node)) for node in (*shared, *decorators)):
        return []
    return [
        test.name
        for test in tests
        if not any(use.search(ast.unparse(test)) for use in (_PRIVATE_USE, _EARLIER_RELEASE))
    ]


class _Imports:
    """Follows the imports of a test file through its helpers and the fixtures of its folders."""

    def __init__(self, tree: Path) -> None:
        self._tree = tree
        self._of_file: dict[Path, set[str]] = {}

    def are_public(self, test_file: Path) -> bool:
        folders = [each for each in test_file.parents if self._tree / "tests" in each.parents]
        files = [test_file, *(file for folder in folders for file in folder.glob("conftest.py"))]
        for file in files:
            if file not in self._of_file:
                self._of_file[file] = set(self._read(file))
            for module in self._of_file[file]:
                package = module.partition(".")[0]
                if (
                    package not in _OWN_PACKAGES
                    or _PUBLIC_MODULE.fullmatch(module)
                    or _HARNESS.fullmatch(module)
                ):
                    continue
                if package != "tests":
                    return False
                if (helper := self._file_of(module)) and helper not in files:
                    files.append(helper)
        return True

    def _read(self, file: Path) -> Iterator[str]:
        package = ".".join(file.parent.relative_to(self._tree).parts)
        for node in ast.walk(ast.parse(file.read_text())):
            if isinstance(node, ast.Import):
                yield from (each.name for each in node.names)
            elif isinstance(node, ast.Constant) and isinstance(node.value, str):
                # A string can hold a program that the test starts.
                yield from re.findall(r"from (holdfast[\w.]*) import", node.value)
            elif isinstance(node, ast.ImportFrom):
                module = resolve_name("." * node.level + (node.module or ""), package)
                for each in node.names:
                    # `from holdfast import storage` imports another module than `holdfast`.
                    inner = f"{module}.{each.name}"
                    yield inner if self._file_of(inner) else module

    def _file_of(self, module: str) -> Path | None:
        path = self._tree.joinpath(*module.split("."))
        return next((each for each in (path.with_suffix(".py"), path / "__init__.py") if each.exists()), None)
