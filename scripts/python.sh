#!/bin/sh
# Print the path of the Python that CI uses: conda-forge's build, installed into the given folder, or else python3.
# That build has profile-guided and link-time optimization, which a default build of pyenv lacks. The tests are
# limited by processor time, and the simulator runs about 1.3 times as fast on it.
set -eu
folder=$1
if [ ! -e "$folder" ] && command -v micromamba >/dev/null 2>&1; then
  micromamba create --quiet --yes --prefix "$folder" --channel conda-forge python=3.11.17 >&2 || rm -rf "$folder"
fi
if [ -x "$folder/bin/python" ]; then
  echo "$folder/bin/python"
else
  echo "no optimized Python could be installed with micromamba: the tests run on python3" >&2
  echo python3
fi
