#!/bin/sh
# Put a server of Debian (Ubuntu) into the given folder, with the libraries that this machine lacks. The packages
# are only unpacked, because an installation would start the server. Does nothing when the server is there.
# usage: scripts/fetch-server.sh FOLDER NAME    (the name of both the package and its program)
set -eu
folder=$1
name=$2
if command -v "$name" >/dev/null 2>&1 || "$folder/$name" --version >/dev/null 2>&1; then exit 0; fi
mkdir -p "$folder"
files=$(cd "$folder" && pwd)/$name.files
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

download() {
  missing=$(apt-get --simulate --no-install-recommends install "$name" | awk '$1 == "Inst" { print $2 }')
  (cd "$work" && apt-get -q download "$name" $missing)
}
if ! { download || { apt-get -q update && download; }; } >/dev/null 2>&1; then
  echo "$name could not be fetched with apt-get: put it on the PATH" >&2
  exit 0
fi
for package in "$work"/*.deb; do dpkg -x "$package" "$files"; done
libraries=$(find "$files" -type d -path '*/lib/*-linux-*' -prune | paste -s -d : -)
cat >"$folder/$name" <<END
#!/bin/sh
LD_LIBRARY_PATH="$libraries" exec "$(ls "$files"/usr/*bin/"$name")" "\$@"
END
chmod +x "$folder/$name"
