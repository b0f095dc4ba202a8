#!/bin/sh
# Put Debian's (Ubuntu's) promtool into the given folder, for the tests of the alert rules. The package is only
# unpacked: installed, it would start a server. Does nothing when promtool is there; says so when it cannot be had.
set -eu
folder=$1
if command -v promtool >/dev/null 2>&1 || [ -x "$folder/promtool" ]; then exit 0; fi
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
# Newer distributions have a package of its own.
download() { (cd "$work" && { apt-get -q download promtool || apt-get -q download prometheus; }); }
if { download || { apt-get -q update && download; }; } >/dev/null 2>&1; then
  dpkg -x "$work"/*.deb "$work/files"
  install -D "$work/files/usr/bin/promtool" "$folder/promtool"
else
  echo "promtool could not be fetched: the alert rules will not be evaluated" >&2
fi
