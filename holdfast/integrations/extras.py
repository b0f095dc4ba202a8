"""Tells which extra to install when an adapter's library is missing."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager


class MissingExtraError(ModuleNotFoundError):
    """Reports a missing library, with the command that installs it."""


@contextmanager
def needs_extra(extra: str) -> Iterator[None]:
    """Add the command that installs ``extra`` to the error of a failed import."""
    try:
        yield
    except ModuleNotFoundError as error:
        raise MissingExtraError(f"{error}; {extra_advice(extra)}", name=error.name) from error


def extra_advice(extra: str) -> str:
    """Say how to install an extra, wherever Holdfast came from.

    The command names the extra's packages and never Holdfast, because that name on PyPI is another project's.
    """
    from importlib.metadata import distributions  # noqa: PLC0415  (The import would slow every command.)

    advice = f"add Holdfast's extra `{extra}`"
    for installed in distributions(name="holdfast"):
        parts = (requirement.partition(";") for requirement in installed.requires or ())
        if packages := " ".join(f'"{name.strip()}"' for name, _, marker in parts if f'"{extra}"' in marker):
            # An environment that uv made has no pip.
            by_uv = (installed.read_text("INSTALLER") or "").strip() == "uv"
            return f"{advice}, or run: {'uv add' if by_uv else 'pip install'} {packages}"
    return advice
