#!/bin/sh
# Run a long command with a line that gains a dot every second. Show the command's output only if it fails.
# usage: scripts/step.sh TEXT COMMAND [ARGUMENT]...
set -eu
printf '%s ' "$1" >&2
shift
began=$(date +%s)
# The dots end by themselves if this script is killed.
(while sleep 1 && kill -0 $$ 2>/dev/null; do printf . >&2; done) >/dev/null &
dots=$!
status=0
output=$("$@" 2>&1) || status=$?
kill "$dots" 2>/dev/null || true
if [ "$status" -ne 0 ]; then
  printf ' failed\n%s\n' "$output" >&2
  exit "$status"
fi
printf ' %s s\n' $(($(date +%s) - began)) >&2
