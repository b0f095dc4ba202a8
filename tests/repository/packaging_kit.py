"""Copies Holdfast's sources and runs the tools that build and install them."""

import shutil
import subprocess
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
_LINKED = ("chaos", "cluster", "rpc", "storage")


def run(*command, cwd, env=None):
    """Run a command that must succeed, and return its output."""
    done = subprocess.run(
        list(map(str, command)), cwd=cwd, env=env, capture_output=True, text=True, check=False
    )
    assert done.returncode == 0, f"{command}: {done.stdout}{done.stderr}"
    return done.stdout


def copy_sources(folder):
    """Copy what a build needs, because a build leaves files beside its sources."""
    for name in ("holdfast", *_LINKED):
        shutil.copytree(
            ROOT / name, folder / name, symlinks=True, ignore=shutil.ignore_patterns("__pycache__")
        )
    for name in ("pyproject.toml", "setup.py", "README.md", "LICENSE"):
        shutil.copy(ROOT / name, folder)
    return folder


def commit_sources(folder):
    """Create a git repository of what a build needs, and return the id of its commit."""
    copy_sources(folder)
    git = ("git", "-c", "user.name=test", "-c", "user.email=test@invalid", "-c", "commit.gpgsign=false")
    for command in ("init", "add .", "commit -m sources"):
        run(*git, *command.split(), cwd=folder)
    return run("git", "rev-parse", "HEAD", cwd=folder).strip()
