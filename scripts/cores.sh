#!/bin/sh
# Print how many cores the tests use: those that this process may use, but at most the given number.
# usage: scripts/cores.sh MOST [FOLDER OF CGROUPS]
set -eu
most=$1
cgroup=${2:-/sys/fs/cgroup}
# nproc would print the value of these variables instead.
unset OMP_NUM_THREADS OMP_THREAD_LIMIT
cores=$(nproc 2>/dev/null || getconf _NPROCESSORS_ONLN)

# A container sees all cores of its host, even if its quota allows only a few. The two versions of cgroups keep
# the quota and its period in different files.
set -- $(cat "$cgroup/cpu.max" "$cgroup/cpu/cpu.cfs_quota_us" "$cgroup/cpu/cpu.cfs_period_us" 2>/dev/null)
case ${1:-max} in
  max | -1) allowed=$cores ;;
  *) allowed=$((($1 + $2 - 1) / $2)) ;;
esac
printf '%s\n' "$most" "$cores" "$allowed" | sort -n | head -n 1
