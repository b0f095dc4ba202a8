"""Sweeps damage over a data directory: ``python -m holdfast.chaos.damage [--places N] [--seed S]``."""

from __future__ import annotations

import argparse
import random
import sys
import tempfile
from collections import Counter
from pathlib import Path

from holdfast.chaos.damage.faults import draw
from holdfast.chaos.damage.scene import ENDINGS, Scene
from holdfast.chaos.damage.trial import FAILED, try_fault


def main() -> int:
    """Print the counts of the outcomes, and return 1 if one is no repair, refusal or stated limit."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--places", type=int, default=400, help="the flips in data.mdb for each ending")
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--ending", choices=ENDINGS, action="append", help="how the broker went down")
    parser.add_argument("--verbose", action="store_true", help="print every outcome")
    options = parser.parse_args()
    counts: Counter[str] = Counter()
    for ending in options.ending or ENDINGS:
        with tempfile.TemporaryDirectory(prefix="holdfast-damage-") as folder:
            scene = Scene(Path(folder), ending, options.seed)
            for fault in draw(scene.files, options.places, random.Random(f"{options.seed} {ending}")):
                outcome = try_fault(scene, fault)
                counts[outcome.kind] += 1
                if options.verbose or outcome.kind == FAILED:
                    print(f"{outcome.kind}: after {ending}, {fault}: {outcome.detail!r}", flush=True)
    for kind, count in sorted(counts.items()):
        print(f"{count:6} {kind}")
    return int(FAILED in counts)


if __name__ == "__main__":
    sys.exit(main())
