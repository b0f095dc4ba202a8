#!/bin/sh
# Make .venv (when it is missing) and install Holdfast into it with exact versions.
# usage: scripts/make-venv.sh PYTHON VENV runtime|dev|slow-tests
set -eu
wanted=$1
venv=$2
packages=$3
say() { printf '%s\n' "$*" >&2; }
step() { "$(dirname "$0")/step.sh" "$@"; }
new_enough() { command -v "$1" >/dev/null 2>&1 && "$1" -c 'import sys; sys.exit(sys.version_info < (3, 14))' 2>/dev/null; }

python=
for candidate in "$wanted" python3.14 python3.15; do
  if new_enough "$candidate"; then python=$candidate; break; fi
done
if [ -z "$python" ]; then
  say "Holdfast needs Python 3.14 or newer; '$wanted' is not."
  say "Install one (for example: uv python install 3.14) or name it: make PYTHON=/path/to/python3.14"
  exit 1
fi

# From version 23 on, the system's pip can install into another environment, which is faster than ensurepip.
has_new_pip() { "$python" -c 'import pip, sys; sys.exit(int(pip.__version__.split(".")[0]) < 23)' 2>/dev/null; }

# A virtual environment needs pip, which Debian and Ubuntu package apart (python3-venv); a system
# pip or virtualenv will do as well.
python_with_pip=$venv/bin/python
if ! "$venv/bin/python" -m pip --version >/dev/null 2>&1; then
  making="making $venv with $("$python" --version)"
  rm -rf "$venv"
  if has_new_pip && step "$making" "$python" -m venv --without-pip "$venv"; then
    python_with_pip=$python
  elif "$python" -c 'import ensurepip, venv' >/dev/null 2>&1 && step "$making" "$python" -m venv "$venv"; then
    :
  elif "$python" -m virtualenv --version >/dev/null 2>&1; then
    rm -rf "$venv"
    step "$making" "$python" -m virtualenv "$venv"
  else
    rm -rf "$venv"
    version=$("$python" -c 'import sys; print("%d.%d" % sys.version_info[:2])')
    say "'$python' cannot make a virtual environment: its venv or pip module is missing."
    say "Install it and run make again (Debian, Ubuntu: apt install python3-venv, or python$version-venv)."
    exit 1
  fi
fi

install_with_pip() {
  text=$1
  shift
  step "$text" "$python_with_pip" -m pip --python "$venv/bin/python" install --disable-pip-version-check \
    --no-input --no-compile --only-binary :all: --constraint constraints.txt "$@"
}

install() {
  text=$1
  shift
  step "$text" "$venv/bin/python" "$(dirname "$0")/install.py" "$@"
}

# An editable install warns that folders beside it may be mistaken for the package; ours are links to it.
export PYTHONWARNINGS=ignore
if [ "$packages" = slow-tests ]; then
  # This step follows the step `dev`.
  install "installing the large packages of the slow tests (800 MB)" --editable '.[dev,slow-tests]'
  exit
fi
# The pinned pip comes first, because older ones cannot constrain what builds use. A mirror may lack uv.
install_with_pip "installing pip and uv" pip uv || install_with_pip "installing pip without uv" pip
if [ "$packages" = runtime ]; then
  install "installing Holdfast" --editable .
  exit
fi
install "installing Holdfast and the tools for development (600 MB)" setuptools --editable '.[dev]'
