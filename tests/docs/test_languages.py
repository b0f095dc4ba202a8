"""The guide to other languages quotes the tested examples, and those name no registry."""

import re
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
GUIDE = (ROOT / "docs/build/languages.md").read_text()


def unindented(code):
    return "".join(f"\n{line.strip()}" for line in code.splitlines()) + "\n"


def test_each_recipe_is_taken_from_its_example():
    recipes = re.findall(r"(?s)<!-- from: (\S+) -->\n```(\w+)\n(.*?)```", GUIDE)
    languages = re.findall(r"```(?!sh)(\w+)", GUIDE)
    assert [language for _, language, _ in recipes] == languages == ["go", "java", "typescript"]
    for file, _, code in recipes:
        source = unindented((ROOT / "examples" / file).read_text())
        for part in code.split("// …\n"):
            assert unindented(part) in source, file


def test_the_lock_files_name_no_registry():
    for folder in ("node", "typescript"):
        assert '"resolved"' not in (ROOT / "examples" / folder / "package-lock.json").read_text()
