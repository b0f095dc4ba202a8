"""Keeps a backup in memory, for tests and benchmarks that count or interrupt its operations."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager

from holdfast.errors import StorageError
from holdfast.file_stores.port import Target


class MemoryTarget(Target):
    """Behaves like an object store, which has no lock.

    Attributes:
        files: the content of each file.
        before: is called with the kind of each operation and the file's name, and may raise.
        reads, read_bytes: the files that were read, and their size.
    """

    def __init__(self, files: Mapping[str, bytes] | None = None) -> None:
        self.files = dict(files or {})
        self.before: Callable[[str, str], object] = lambda operation, name: None
        self.reads = self.read_bytes = 0

    def __str__(self) -> str:
        return "memory"

    def read(self, name: str) -> bytes:
        self.before("read", name)
        if name not in self.files:
            raise StorageError(f"cannot read {name}: no such file")
        self.reads += 1
        self.read_bytes += len(self.files[name])
        return self.files[name]

    def write(self, name: str, data: bytes) -> None:
        self.before("write", name)
        self.files[name] = data

    def create(self, name: str, data: bytes) -> bool:
        if is_new := name not in self.files:
            self.write(name, data)
        return is_new

    def names(self, folder: str = "") -> list[str]:
        self.before("list", folder)
        return sorted(name for name in self.files if name.startswith(folder))

    def sizes(self) -> dict[str, int]:
        return {name: len(self.files[name]) for name in self.names()}

    def delete(self, name: str) -> None:
        self.before("delete", name)
        self.files.pop(name, None)

    def remove_unfinished(self) -> None:
        """Do nothing, because a file appears only when it is complete."""

    @contextmanager
    def writing(self) -> Iterator[bool]:
        yield False
