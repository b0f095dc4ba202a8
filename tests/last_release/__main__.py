"""Runs the examples and the public tests of the last release against this checkout.

Further arguments go to pytest, and name the release's files.
"""

from __future__ import annotations

import argparse
import sys
import tempfile
from pathlib import Path

from holdfast.chaos import released
from tests.last_release import check
from tests.last_release.accepted import ACCEPTED


def main() -> int:
    """Print the verdict below pytest's report, and return the exit status."""
    parser = argparse.ArgumentParser("python -m tests.last_release", description=__doc__, allow_abbrev=False)
    parser.add_argument("-n", default="0", metavar="WORKERS", help="the number of pytest's processes")
    options, further = parser.parse_known_args()
    arguments = ["-n", options.n, "--timeout=600", *further]
    release = released.source(released.LAST_RELEASE)
    hanging = [test for test, entry in ACCEPTED.items() if entry.hangs]
    with tempfile.TemporaryDirectory() as folder:
        outcomes = check.run(release, Path(folder, "release"), arguments, hanging)
    if problems := list(check.problems(outcomes, ACCEPTED, is_whole=not further)):
        print(*problems, "The check has failed. Its files are in tests/last_release.", sep="\n")
        return 1
    for test in sorted(test for test, (outcome, *_) in outcomes.items() if outcome == "failed"):
        print(f"ACCEPTED FAILURE {test} ({ACCEPTED[test].kind}): {ACCEPTED[test].reason}")
    print(f"The check has passed, with {len(outcomes)} tests of {released.LAST_RELEASE}.")
    return 0


if __name__ == "__main__":
    sys.exit(main())
