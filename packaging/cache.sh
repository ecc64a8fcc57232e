# shellcheck shell=bash
# The cache of tools and old releases, which all checkouts share. It is safe to delete.
cache_root=${XDG_CACHE_HOME:-$HOME/.cache}/retcd

# cached KEY COMMAND...: prints the directory of an entry. If there is none, COMMAND first fills it;
# the empty directory is its last argument. KEY must name every version that the content depends on.
# `set -e` does not apply in COMMAND, so chain its steps with `&&`.
#
# Entries are built in place, since conda and Python environments cannot be renamed. The marker is
# written last, so an interrupted build starts again.
cached() (
  entry=$cache_root/$1
  shift
  if [ ! -e "$entry/.complete" ]; then
    mkdir -p "$cache_root" && exec 9>"$entry.lock" || exit
    # macOS has no flock.
    if command -v flock >/dev/null; then flock 9 || exit; fi
    if [ ! -e "$entry/.complete" ]; then
      rm -rf "$entry" && mkdir "$entry" && "$@" "$entry" >&2 && touch "$entry/.complete" || exit
    fi
  fi
  echo "$entry"
)

# A checksum of stdin, for keys.
digest() { cksum | cut -d ' ' -f 1; }

# The version of rustc, for keys.
compiler() { echo "rust-$(rustc --version | cut -d ' ' -f 2)-$(rustc -vV | digest)"; }

# unpack_wheel PACKAGE==VERSION DIRECTORY
unpack_wheel() {
  python3 -m pip download --quiet --disable-pip-version-check --no-deps --dest "$2" "$1" &&
    python3 -m zipfile -e "$2"/*.whl "$2" && rm "$2"/*.whl
}

# python_environment REQUIREMENT... DIRECTORY
python_environment() {
  python3 -m venv "${!#}" &&
    "${!#}/bin/pip" install --quiet --disable-pip-version-check "${@:1:$#-1}"
}
