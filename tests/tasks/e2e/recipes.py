"""Runs the recipes of the guide for Django as they are printed."""

import re
import sys
from pathlib import Path
from types import ModuleType

GUIDE = Path(__file__).resolve().parents[3] / "docs/build/django.md"


def recipe(name, **imports):
    """Return a module with a recipe's code, which finds the names that a reader would import."""
    [code] = re.findall(rf"(?s)<!-- recipe: {name} -->\n```python\n(.*?)```", GUIDE.read_text())
    module = sys.modules[f"recipe_{name}"] = ModuleType(f"recipe_{name}")
    vars(module).update(imports)
    exec(code, vars(module))
    return module
