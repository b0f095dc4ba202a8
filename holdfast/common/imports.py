"""Imports a module together with a library, in a program that may never need that library."""

from __future__ import annotations

import sys
from collections.abc import Sequence
from importlib import import_module
from importlib.machinery import ModuleSpec
from types import ModuleType
from typing import Any, cast


def import_after(library: str, follower: str) -> None:
    """Import ``follower`` now if the program has imported ``library``, and otherwise as soon as it does."""
    if sys.modules.get(library) is None:
        sys.meta_path.insert(0, _Finder(library, follower))
    else:
        import_module(follower)


class _Finder:
    """Finds the library through the other finders, and wraps its loader.

    It stays in ``sys.meta_path``, because a removal could make another thread's import skip a finder.
    """

    def __init__(self, library: str, follower: str) -> None:
        self._library, self._follower = library, follower

    def find_spec(
        self, name: str, path: Sequence[str] | None = None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        if name != self._library:
            return None
        for finder in sys.meta_path[sys.meta_path.index(self) + 1 :]:
            spec: Any = finder.find_spec(name, path, target) if hasattr(finder, "find_spec") else None
            if spec is not None:
                spec.loader = spec.loader and _Loader(spec.loader, self._follower)
                return cast("ModuleSpec", spec)
        return None


class _Loader:
    """Stands in for a library's loader until the library runs."""

    def __init__(self, loader: Any, follower: str) -> None:
        self._loader, self._follower = loader, follower

    def __getattr__(self, name: str) -> Any:
        return getattr(self._loader, name)

    def exec_module(self, module: Any) -> None:
        module.__loader__ = module.__spec__.loader = self._loader
        self._loader.exec_module(module)
        import_module(self._follower)
