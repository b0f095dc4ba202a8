"""Collects the texts of the repository that may hold commands, and judges those commands."""

import ast
import re
import shlex
from functools import cache
from pathlib import Path

from typer.exceptions import TyperException

from holdfast.cli.framework.addressing import is_name, resolve
from holdfast.cli.run import command_tree
from holdfast.text import shell
from holdfast.text.printed_commands import find_commands
from tests.support.prometheus import alert_rules

ROOT = Path(__file__).resolve().parents[2]
_tree = cache(command_tree)
_FENCED = re.compile(r"^ *```(\w*)\n(.*?)^ *```$", re.MULTILINE | re.DOTALL)
_BUILT_IN_TEMPLATE = re.compile(r"(?<![\w.])command\((?:[^()]|\((?:[^()]|\([^()]*\))*\))*\)")
#: Stands for a value that only the running program knows, and for several of them.
_VALUE, _SEVERAL = "VALUE", "…"


def faults(text):
    """Yield what is wrong with each command of a text that is neither whole nor only a name."""
    for start, end, words in find_commands(text):
        # Other words follow the project's name in a sentence, which has no backticks around them.
        is_meant = words[0] in _tree().commands or text[start - 1 : start] + text[end : end + 1] == "``"
        is_cited = text[start - 1 : start] == "`"
        if is_meant and (fault := _fault(shlex.split(" ".join(words)), is_cited)):
            yield f"{text[start:end]}: {fault}"


def _fault(words, is_cited):
    if words[0].startswith("--context"):
        words = words[1 if "=" in words[0] else 2 :]
    command, arguments = resolve(_tree(), words)
    if "--help" in arguments or words == ["--version"]:
        return None
    if is_name(command, arguments) and not arguments:
        return None if is_cited else "a command's name belongs in backticks"
    if hasattr(command, "commands"):
        return None if arguments[0] in (_VALUE, "COMMAND", _SEVERAL) else "there is no such command"
    try:
        parser = command.make_parser(command.context_class(command))
        given, left_over, _ = parser.parse_args([word for word in arguments if word != _SEVERAL])
    except TyperException as error:
        return error.format_message()
    if left_over:
        return f"it does not take {left_over}"
    missing = [each.name for each in command.params if each.required and not given.get(each.name)]
    return f"it lacks {missing}" if missing and _SEVERAL not in arguments else None


def of_source():
    """Yield the place and the text of each string of the source, and of each command that it builds."""
    for folder in "holdfast", "cluster", "rpc", "storage":
        for path in sorted((ROOT / folder).rglob("*.py")):
            if re.search(r"holdfast [a-z]|text(\.| import )shell", code := path.read_text()):
                for line, text in _strings(ast.parse(code)):
                    yield f"{path.relative_to(ROOT)}:{line}", text
    for path in sorted((ROOT / "holdfast/web/templates").glob("*.html")):
        for call in _BUILT_IN_TEMPLATE.findall(path.read_text()):
            # The operators of Jinja that Python lacks join texts, or apply a filter.
            yield path.name, _text(ast.parse(call.replace("~", "+"), mode="eval").body)


def _strings(tree):
    nodes = [tree]
    while nodes:
        node = nodes.pop()
        if isinstance(node, ast.JoinedStr) or _is_built(node):
            yield node.lineno, _text(node)
        elif isinstance(node, ast.Expr) and isinstance(node.value, ast.Constant):
            continue  # The docstrings that users read are part of the manual's reference.
        elif isinstance(node, ast.Constant) and isinstance(node.value, str):
            yield from ((node.lineno, line) for line in node.value.splitlines())
        else:
            # A command's decorator has the same name as the function that builds commands.
            decorators = getattr(node, "decorator_list", ())
            nodes += [each for each in ast.iter_child_nodes(node) if each not in decorators]


def _is_built(node):
    match node:
        case ast.Call(ast.Name("command") | ast.Attribute(ast.Name("shell"), "command"), [_, *_]):
            return True
    return False


def _text(node):
    """Return the text of an expression, with a placeholder for each value."""
    if isinstance(node, ast.Constant):
        return node.value
    if isinstance(node, ast.JoinedStr):
        return "".join(str(_text(each)) for each in node.values)
    if isinstance(node, ast.FormattedValue):
        return _text(node.value)
    if isinstance(node, ast.IfExp) and isinstance(node.body, ast.Constant):
        return node.body.value
    if _is_built(node):
        options = {each.arg: _text(each.value) for each in node.keywords if each.arg}
        flags = {flag for each in _tree_params() if getattr(each, "is_flag", False) for flag in each.opts}
        options |= {name: True for name in options if "--" + name.replace("_", "-") in flags - _with_values()}
        built = shell.command(*map(_text, node.args), **options)
        is_open = len(options) < len(node.keywords) or any(isinstance(it, ast.Starred) for it in node.args)
        return f"{built} {_SEVERAL}" if is_open else built
    return _VALUE


@cache
def _tree_params():
    commands, found = [_tree()], []
    while commands:
        command = commands.pop()
        found += command.params
        commands += getattr(command, "commands", {}).values()
    return found


@cache
def _with_values():
    return {name for each in _tree_params() if not getattr(each, "is_flag", False) for name in each.opts}


def of_alerts():
    """Yield the name and the texts of each alert."""
    for rule in alert_rules():
        for text in rule["annotations"].values():
            yield rule["alert"], re.sub(r"\{\{.*?\}\}", _VALUE, text).replace('"', "`")


def of_manual():
    """Yield the page and the text of each line of shell code, and of each piece of code within a sentence."""
    pages = [ROOT / "README.md", *ROOT.glob("docs/**/*.md"), *ROOT.glob("deploy/**/*.md")]
    for path in sorted([*pages, *ROOT.glob("examples/*/README.md")]):
        page, name = path.read_text(), str(path.relative_to(ROOT))
        blocks = [
            code for kind, code in _FENCED.findall(page) if kind in ("", "sh", "bash", "console", "text")
        ]
        prose = _FENCED.sub("", page)
        blocks += re.findall(r"^    (?:\$ )?(holdfast (?:.*\\\n)*.*)", prose, re.MULTILINE)
        for line in "\n".join(blocks).replace("\\\n", " ").splitlines():
            yield (
                name,
                re.sub(r'\s{2,}#.*| #[^\']*$| \d(?=>)| "\$@"', "", re.sub(r"\$\([^()]*\)", _VALUE, line)),
            )
        yield from ((name, code) for code in re.findall(r"`[^`\n]+`", prose))
