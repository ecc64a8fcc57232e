# shellcheck shell=bash
# Functions that put tools on the PATH, for scripts that run in the root of the repository. They install into target/tools.
provided=$(realpath -m "${CARGO_TARGET_DIR:-target}/tools/provided")

# provide PACKAGE=VERSION PROGRAM...: from conda-forge, with micromamba. Without micromamba the programs must be on the PATH.
provide() {
  local package=$1 prefix=$provided/${1/=/-} program
  shift
  if [ ! -e "$prefix/installed" ] && command -v micromamba >/dev/null; then
    micromamba create --yes --quiet --prefix "$prefix" --override-channels --channel conda-forge "$package"
    touch "$prefix/installed"
  fi
  PATH=$prefix/bin:$PATH
  for program; do
    command -v "$program" >/dev/null ||
      { echo "$program is missing: put it on the PATH, or install micromamba, which fetches $package" >&2; exit 1; }
  done
}

provide_crane() { provide crane=0.21.6 crane; }
provide_helm() { provide "kubernetes-helm=${HELM_VERSION:-4.2.0}" helm; }

# Linters and validators: shellcheck, and a Python with the packages below.
provide_checkers() {
  local python_tools=(
    "cyclonedx-python-lib[json-validation]==11.12.0" kubernetes-validate==1.37.0 mypy==2.5.0 ruff==0.17.8 types-PyYAML==6.0.12.20261223
  )
  if [ "$(cat "$provided/python/installed" 2>/dev/null)" != "${python_tools[*]}" ]; then
    python3 -m venv "$provided/python"
    "$provided/python/bin/pip" install --quiet --disable-pip-version-check "${python_tools[@]}"
    echo "${python_tools[*]}" >"$provided/python/installed"
  fi
  provide shellcheck=0.11.0 shellcheck
  PATH=$provided/python/bin:$PATH
}
