"""Draws damage for the files of a data directory, and does it."""

from __future__ import annotations

import random
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Literal, NamedTuple

#: Most disks lose whole sectors, and LMDB writes whole pages.
_SECTOR, _PAGE = 512, 4096
#: A page's header and its pointers to rows lie within these first bytes, as does all of a meta page.
_PAGE_HEAD = 160


class Fault(NamedTuple):
    """Holds one piece of damage. ``size`` is the bit to flip, or the number of bytes to zero."""

    file: str
    kind: Literal["flip", "zero", "truncate", "delete"]
    at: int = 0
    size: int = 0

    def __str__(self) -> str:
        return f"{self.kind} {self.file} at {self.at} ({self.size})"

    def do(self, data_dir: Path) -> None:
        """Damage the file."""
        path = data_dir / self.file
        if self.kind == "delete":
            path.unlink()
            return
        with path.open("r+b") as file:
            if self.kind == "truncate":
                file.truncate(self.at)
                return
            file.seek(self.at)
            old = file.read(1 if self.kind == "flip" else self.size)
            file.seek(self.at)
            file.write(bytes([old[0] ^ 1 << self.size]) if self.kind == "flip" else bytes(len(old)))


def draw(files: Mapping[str, bytes], places: int, rng: random.Random) -> Iterator[Fault]:
    """Yield the faults for all files. The largest file gets ``places`` flips, and small files get fewer."""
    for name, content in sorted(files.items()):
        yield Fault(name, "delete")
        # Most of a file is empty space, in which damage would show nothing.
        used = [at for at, byte in enumerate(content) if byte]
        if not used:
            continue
        yield Fault(name, "truncate")
        yield Fault(name, "zero", 0, len(content))
        count = min(places, len(used) // 8 + 1) if name.endswith("data.mdb") else places // 8 + 1
        count = min(count, len(used))
        heads = [at for at in used if at % _PAGE < _PAGE_HEAD]
        for number in range(count):
            yield Fault(name, "flip", rng.choice(heads if number % 4 == 3 else used), rng.randrange(8))
            if number % 4 == 0:
                at, size = rng.choice(used), rng.choice((_SECTOR, _PAGE))
                yield Fault(name, "zero", at - at % size, size)
            if number % 16 == 0:
                yield Fault(name, "truncate", rng.choice(used))
