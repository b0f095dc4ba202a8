#!/bin/sh
# Fail if the code uses a name of the standard library that another system lacks.
# usage: scripts/check-platform.sh "MYPY --platform NAME" FOLDER [SUBFOLDER TO LEAVE OUT]...
set -eu
mypy=$1
folder=$2
shift 2

# Only a file that imports one of these modules can use such a name. mypy reads just those files, without their
# imports, which takes an eighth of the time of a full pass.
modules='asyncio|ctypes|errno|fcntl|grp|mmap|msvcrt|os|pwd|resource|select|selectors|signal|socket|subprocess|sys|termios|time'
left_out=$(for name in "$@"; do echo "--exclude-dir=$name"; done)
files=$(grep -RlE "^ *(import|from) ($modules)\b" --include='*.py' $left_out "$folder")

status=0
found=$($mypy --config-file= --python-version 3.14 --check-untyped-defs \
  --follow-imports=skip --no-site-packages --ignore-missing-imports $files) || status=$?
if [ "$status" -gt 1 ]; then
  echo "$found"
  exit "$status"
fi
# The skipped imports cause errors of their own, about types that mypy marks with "?" or narrows to None.
# The full pass judges those.
! echo "$found" | grep -F '[attr-defined]' | grep -vF -e '? has no attribute' -e '"None" has no attribute'
