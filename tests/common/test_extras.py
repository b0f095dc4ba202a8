"""The advice about a missing extra works without Holdfast's source folder."""

import re
import tomllib
from pathlib import Path

import pytest

from holdfast.integrations.extras import extra_advice

ROOT = Path(__file__).parents[2]
METADATA = """Name: holdfast
Requires-Dist: lmdb>=3
Requires-Dist: psycopg[binary]<4,>=3; extra == "postgres"
Requires-Dist: django<7; extra == "django"
Requires-Dist: django-tasks; extra == "django"
Requires-Dist: django; extra == "dev"
"""


@pytest.mark.parametrize(("installer", "command"), [("pip\n", "pip install"), ("uv", "uv add")])
def test_the_advice_names_the_packages_of_the_extra_for_the_installer(
    tmp_path, monkeypatch, installer, command
):
    (folder := tmp_path / "holdfast-1.dist-info").mkdir()
    (folder / "METADATA").write_text(METADATA)
    (folder / "INSTALLER").write_text(installer)
    with monkeypatch.context() as patch:
        patch.syspath_prepend(tmp_path)
        advice = extra_advice("django"), extra_advice("postgres")
    assert advice[0].endswith(f'run: {command} "django<7" "django-tasks"')
    assert advice[1].endswith(f'run: {command} "psycopg[binary]<4,>=3"')


def test_the_manual_lists_the_extras_for_users():
    extras = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["optional-dependencies"]
    (line,) = re.findall("The extras are .*", (ROOT / "docs/build/connecting.md").read_text())
    assert set(re.findall("`(.+?)`", line)) == set(extras) - {"dev", "slow-tests", "bench"}
