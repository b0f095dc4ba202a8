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
from typing import Any, NamedTuple, TypeGuard

from holdfast import Client, HoldfastError, SyncClient
from scripts.reference import everyday, markdown
from scripts.reference.internals import is_internal
from scripts.reference.subjects import SUBJECTS, Subject, subject_of

_MODULES = (
    "holdfast",
    "holdfast.testing",
    "holdfast.inbox",
    "holdfast.outbox",
    "holdfast.backup",
    "holdfast.integrations.sqlalchemy",
)
#: The classes of these packages are shown with their constructors.
_DATABASES = ("holdfast.inbox.", "holdfast.outbox.", "holdfast.integrations.sqlalchemy.")
_INTRODUCTION = """# Python

`SyncClient` has the calls of `Client` without `async` and `await`. The [errors](errors.md) have a page of
their own, and so have [positions, times and durations](times.md).

"""
#: A longer signature has one parameter on each line.
_WIDTH = 100
#: A class that repeats more methods of an earlier class than this links to their descriptions.
_REPEATED = 2

_Function = ast.FunctionDef | ast.AsyncFunctionDef


class _Entry(NamedTuple):
    """Holds the description of a function, a class, or a call of the client."""

    name: str
    subject: Subject
    text: str
    #: The signature and the text of each method of a class, by its name.
    methods: dict[str, str]


def index() -> str:
    """Return the list of all names. Each has an anchor, so that links to a name work without its subject."""
    parts = ["## Everyday calls", _everyday_calls()]
    for subject in SUBJECTS:
        path = f"python/{subject.page}.md"
        links = [
            f'<a id="{_anchor(entry.name)}"></a>[{entry.name}]({path}#{_anchor(entry.name)})'
            for entry in _entries_of(subject)
        ]
        parts += [f"## [{subject.title}]({path})", ",\n".join(links)]
    return _INTRODUCTION + _join(*parts)


def page(subject: Subject) -> str:
    """Return the page of a subject."""
    entries = _entries_of(subject)
    parts = [f"# {subject.title}", "The [index of the Python reference](../python.md) lists all names."]
    for number, entry in enumerate(entries):
        parts += [entry.text, _methods_after(entries[:number], entry)]
    return _join(*parts)


def _methods_after(earlier: list[_Entry], entry: _Entry) -> str:
    """Describe the methods of a class, but only link to those that an earlier class has described."""
    own, parts = dict(entry.methods), []
    for other in earlier:
        repeated = [name for name in own if _repeats(entry, other, name)]
        if len(repeated) > _REPEATED:
            names = ", ".join(f"`{name}`" for name in repeated)
            how = ", without `await`" if entry.name.startswith("Sync") else ""
            parts.append(f"These members work as in [{other.name}](#{_anchor(other.name)}){how}: {names}.")
            own = {name: text for name, text in own.items() if name not in repeated}
    return _join(*parts, *(f"### {entry.name}.{name}\n\n{text}" for name, text in own.items()))


def _repeats(entry: _Entry, other: _Entry, name: str) -> bool:
    """Tell whether a method has the description of another class's method, or is its blocking form."""
    text, original = entry.methods[name], other.methods.get(name, "")
    if entry.name == f"Sync{other.name}":
        signature = original.partition("\n\n")[0].replace("async def ", "def ")
        return text.partition("\n\n")[0] == signature
    return text == original


def _everyday_calls() -> str:
    """Return a table of the calls that most programs need, with links to their pages."""
    methods, rows = _methods(_bases(Client)), []
    for name in everyday.CALLS.split():
        link = f"python/{_subject_of_call(name).page}.md#{_anchor(f'Client.{name}')}"
        rows.append((f"[`bus.{name}`]({link})", _doc(methods[name]).partition("\n\n")[0]))
    return markdown.table(("call", "purpose"), rows).rstrip()


def _subject_of_call(name: str) -> Subject:
    owner = next(base for base in Client.__mro__ if name in vars(base))
    return subject_of(f"Client.{name}", owner.__module__)


def _anchor(name: str) -> str:
    return name.lower().replace(".", "")


def _entries_of(subject: Subject) -> list[_Entry]:
    """Return the calls and functions of a subject, and then its classes."""
    rank = {name: number for number, name in enumerate(subject.names.split())}
    return sorted(
        (entry for entry in _entries() if entry.subject is subject),
        key=lambda entry: (entry.name.rpartition(".")[2][0].isupper(), rank.get(entry.name, len(rank))),
    )


@cache
def _entries() -> list[_Entry]:
    entries = []
    for name, method in _methods(_bases(Client)).items():
        title, shown = f"Client.{name}", _without_internal_arguments(method)
        text = _join(f"## {title}", _signature(shown, name), _doc(shown))
        entries.append(_Entry(title, _subject_of_call(name), text, {}))
    for module in _MODULES:
        for name, value in _public(module):
            home = "" if module == "holdfast" else f"Import it from `{module}`."
            text = _join(f"## {name}", home, _describe(name, value))
            entries.append(
                _Entry(name, subject_of(name, value.__module__), text, _described_methods(name, value))
            )
    return entries


def _public(module_name: str) -> Iterator[tuple[str, Any]]:
    module = import_module(module_name)
    for name in sorted(module.__all__, key=str.lower):
        value = getattr(module, name)
        if inspect.isclass(value) and issubclass(value, HoldfastError):
            continue
        if (inspect.isclass(value) or inspect.isfunction(value)) and value.__module__.startswith("holdfast"):
            yield name, value


def _describe(name: str, value: Any) -> str:
    node = _definition(value)
    if not isinstance(node, ast.ClassDef):
        node = _without_internal_arguments(node)
        if name in everyday.ARGUMENTS:
            return _with_everyday_arguments_first(node)
        return _join(_signature(node, name), _doc(node))
    if value is Client:
        calls = "The index lists the [everyday calls](../python.md#everyday-calls), and then all by subject."
        return _join(_doc(node), calls)
    if value is SyncClient:
        return _doc(node)
    bases = _own_bases(value)
    fields = "".join(line for base in reversed(bases) for line in _fields(base))
    parts = [fields and f"```python\n{fields}```", _doc(node)]
    if value.__module__.startswith(_DATABASES) and any(_is_constructor(each) for each in node.body):
        parts = _constructor(node, bases)
    return _join(*parts)


def _described_methods(name: str, value: Any) -> dict[str, str]:
    if not inspect.isclass(value) or value in (Client, SyncClient):
        return {}
    return {
        method_name: _join(_signature(method, method_name), _doc(method))
        for method_name, method in sorted(_methods(_own_bases(value)).items())
        if not is_internal(name, method_name)
    }


def _with_everyday_arguments_first(function: _Function) -> str:
    """Describe a function with many arguments. Its long signature comes last."""
    head, _, rest = _doc(function).partition("\n\nArguments:\n\n")
    listed, _, tail = rest.partition("\n\n")
    items = {item.split("`")[1]: item for item in re.split(r"\n(?=\* )", listed)}
    first = [items.pop(name) for name in everyday.ARGUMENTS[function.name].split()]
    return _join(
        head,
        "### Everyday options",
        "\n".join(first),
        "### Other options",
        "\n".join(items.values()),
        tail,
        "### Signature",
        _signature(function, function.name),
    )


def _without_internal_arguments(function: _Function) -> _Function:
    """Return a copy of a function whose signature and docstring lack its internal keyword arguments."""
    function = copy.deepcopy(function)
    arguments, text = function.args, ast.get_docstring(function) or ""
    for at, argument in reversed(list(enumerate(arguments.kwonlyargs))):
        if is_internal(function.name, argument.arg):
            del arguments.kwonlyargs[at], arguments.kw_defaults[at]
            text = re.sub(rf"\n    {argument.arg}: .*(\n        .*)*", "", text)
    function.body = [ast.Expr(ast.Constant(text))]
    return function


def _is_constructor(node: ast.stmt) -> TypeGuard[_Function]:
    return isinstance(node, _Function) and node.name == "__init__"


def _constructor(node: ast.ClassDef, bases: list[type]) -> list[str]:
    """Return the signature and the text of a class, with the arguments that its base classes describe."""
    method = next(each for each in node.body if _is_constructor(each))
    texts = [ast.get_docstring(_definition(base)) or "" for base in bases]
    inherited = "".join(re.findall(r"^Args:\n(?: .*\n)+\n", "\n\n".join([*texts[1:], ""]), re.MULTILINE))
    inherited = "" if "\nArgs:" in texts[0] else inherited
    head, raises, tail = texts[0].partition("Raises:")
    signature = _signature(method, node.name).replace("def ", "class ", 1).replace(") -> None", ")")
    return [signature, markdown.docstring(head + inherited + raises + tail)]


def _bases(kind: type) -> list[type]:
    return [base for base in kind.__mro__ if base.__module__.startswith("holdfast")]


def _own_bases(kind: type) -> list[type]:
    return [base for base in _bases(kind) if base not in Client.__mro__]


def _methods(bases: list[type]) -> dict[str, _Function]:
    """Return the documented methods in the order of the source. The first class that has a name wins."""
    methods: dict[str, _Function] = {}
    for base in bases:
        own = {each.name: each for each in _definition(base).body if _is_documented(each)}
        methods |= {name: method for name, method in own.items() if name not in methods}
    return methods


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
