"""Describes every public name of the Python package.

Signatures come from the source and not from objects, so every version of Python generates the same page.
"""

from __future__ import annotations

import ast
import copy
import inspect
import re
import sys
from collections.abc import Iterator
from functools import cache
from importlib import import_module
from typing import Any

from holdfast import Client, HoldfastError, SyncClient
from scripts.reference import markdown

_MODULES = ("holdfast", "holdfast.testing", "holdfast.inbox", "holdfast.outbox", "holdfast.backup")
_INTRODUCTION = """# Python

`SyncClient` has the calls of `Client` without `async` and `await`. The [errors](errors.md) have a page of
their own.

"""
#: A longer signature has one parameter on each line.
_WIDTH = 100

#: Other parts of the package call these methods, so they have no underscore, but programs do not need them.
_INTERNAL = re.compile(
    r"\w*(Membership|Subscription)\.(abandon|by_place|check_ack|consumed|fence|handle_among|hear|in_order"
    r"|is_outdated|lease|let_go|release_waiting|settled_before|subscription|take_one)"
    r"|Condition\.evaluate\w*|Table\.progress|\w+Outbox\.(finish|lock|row|take)|\w+\.(to_)?message"
)

_Function = ast.FunctionDef | ast.AsyncFunctionDef


def page() -> str:
    found = {module: list(_public(module)) for module in _MODULES}
    parts = [
        f"* `{module}`: " + ", ".join(f"[{name}](#{name.lower()})" for name, _ in names)
        for module, names in found.items()
    ]
    parts.append("")
    for module, names in found.items():
        parts.append(f"## Module {module}\n")
        parts += [_describe(name, value) + "\n" for name, value in names]
    return _INTRODUCTION + "\n".join(parts)


def _public(module_name: str) -> Iterator[tuple[str, Any]]:
    module = import_module(module_name)
    for name in sorted(module.__all__, key=lambda name: (name not in ("connect", "Client"), name.lower())):
        value = getattr(module, name)
        if inspect.isclass(value) and issubclass(value, HoldfastError):
            continue
        if (inspect.isclass(value) or inspect.isfunction(value)) and value.__module__.startswith("holdfast"):
            yield name, value


def _describe(name: str, value: Any) -> str:
    node = _definition(value)
    if not isinstance(node, ast.ClassDef):
        return _join(f"### {name}", _signature(node, name), _doc(node))
    bases = [base for base in value.__mro__ if base.__module__.startswith("holdfast")]
    if value is SyncClient:
        return _join(f"### {name}", _doc(node))
    if value is not Client:
        bases = [base for base in bases if base not in Client.__mro__]
    methods: dict[str, _Function] = {}
    for base in reversed(bases):
        methods |= {each.name: each for each in _definition(base).body if _is_documented(each)}
    fields = "" if value is Client else "".join(line for base in reversed(bases) for line in _fields(base))
    parts = [f"### {name}", fields and f"```python\n{fields}```", _doc(node)]
    for method_name, method in sorted(methods.items()):
        if not _INTERNAL.fullmatch(title := f"{name}.{method_name}"):
            parts += [f"#### {title}", _signature(method, method_name), _doc(method)]
    return _join(*parts)


def _is_documented(node: ast.stmt) -> bool:
    return isinstance(node, _Function) and not node.name.startswith("_") and bool(ast.get_docstring(node))


def _fields(kind: type) -> Iterator[str]:
    """Yield the fields or members of a class, each with the ``#:`` comment above it."""
    lines = _source(kind.__module__)[0]
    for node in _definition(kind).body:
        if isinstance(node, ast.AnnAssign | ast.Assign) and not (text := ast.unparse(node)).startswith("_"):
            comment: list[str] = []
            for line in reversed(lines[: node.lineno - 1]):
                if not (match := re.match(r"\s*#: ?(.*)", line)):
                    break
                comment.insert(0, f"# {match[1].replace('``', '`')}\n")
            yield "".join(comment) + re.sub(r" = (msgspec\.)?field\(.*", "", text) + "\n"


def _signature(node: _Function, name: str) -> str:
    returns = f" -> {ast.unparse(node.returns)}" if node.returns else ""
    if any(ast.unparse(each).endswith("property") for each in node.decorator_list):
        return f"```python\n{name}{returns.replace(' -> ', ': ')}\n```"
    arguments = copy.copy(node.args)
    arguments.args = [each for each in arguments.args if each.arg not in ("self", "cls")]
    head = f"{'async ' if isinstance(node, ast.AsyncFunctionDef) else ''}def {name}("
    listed = re.sub(r"(\w+: [^=:]+?)=", r"\1 = ", ast.unparse(arguments))
    if len(head + listed + returns) > _WIDTH:
        listed = "\n    " + re.sub(r", (?=\*|/|\w+: )", ",\n    ", listed) + ",\n"
    return f"```python\n{head}{listed}){returns}\n```"


def _doc(node: ast.ClassDef | _Function) -> str:
    return markdown.docstring(ast.get_docstring(node) or "")


def _join(*parts: str) -> str:
    return "\n\n".join(part for part in parts if part)


def _definition(value: Any) -> Any:
    """Return the last definition of a name in its module, which follows its overloads."""
    body = _source(value.__module__)[1].body
    return [node for node in body if getattr(node, "name", None) == value.__name__][-1]


@cache
def _source(module: str) -> tuple[list[str], ast.Module]:
    text = inspect.getsource(sys.modules[module])
    return text.splitlines(), ast.parse(text)
