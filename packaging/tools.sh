# shellcheck shell=bash
# Functions that put cached tools on the PATH, for scripts that run in the root of the repository.

# shellcheck source=packaging/cache.sh
. packaging/cache.sh
export MYPY_CACHE_DIR=$PWD/target/mypy

# provide PACKAGE=VERSION PROGRAM...: from conda-forge, with micromamba. Without micromamba the
# programs must be on the PATH.
provide() {
  local package=$1 entry program
  shift
  if command -v micromamba >/dev/null; then
    entry=$(cached "${package/=/-}" conda_environment "$package") || return
    PATH=$entry/env/bin:$PATH
  fi
  for program; do
    command -v "$program" >/dev/null ||
      { echo "$program is missing: put it on the PATH, or install micromamba, which fetches $package" >&2; return 1; }
  done
}

conda_environment() {
  micromamba create --yes --quiet --prefix "$2/env" --override-channels --channel conda-forge "$1"
}

provide_crane() { provide crane=0.21.6 crane; }
provide_helm() { provide "kubernetes-helm=${HELM_VERSION:-4.2.0}" helm; }

# Prints the directory of the tools that build a release. zig is the C compiler for both processors
# and brings musl, nfpm writes the packages, and certifi has the CA bundle for the image.
release_tools() {
  local python_tools=(cargo-zigbuild==0.25.1 ziglang==0.17.1 certifi==2026.10.19.post1)
  local nfpm=github.com/goreleaser/nfpm/v2/cmd/nfpm@v2.49.1
  cached "release-tools-$(digest <<<"$(python3 --version) ${python_tools[*]} $nfpm")" \
    install_release_tools "$nfpm" "${python_tools[@]}"
}

# install_release_tools GO-PACKAGE REQUIREMENT... DIRECTORY
install_release_tools() { python_environment "${@:2}" && GOBIN=${!#}/bin go install "$1"; }

# patroni_environment RELEASE: prints the directory of a Python environment with that Patroni.
patroni_environment() {
  local key requirements=interop/patroni/requirements.txt
  key=$({ python3 --version && cat $requirements; } | digest)
  cached "patroni-$1-$key" python_environment --compile "patroni[etcd3]==$1" -r $requirements
}

# Linters and validators: shellcheck, and a Python with the packages below.
provide_checkers() {
  local key entry python_tools=(
    "cyclonedx-python-lib[json-validation]==11.14.0" dnspython==2.9.2 kubernetes-validate==1.37.0
    mypy==2.5.0 ruff==0.17.9 types-PyYAML==6.0.12.20261230
  )
  key=$({ python3 --version && echo "${python_tools[*]}"; } | digest)
  entry=$(cached "python-checkers-$key" python_environment "${python_tools[@]}")
  provide shellcheck=0.11.0 shellcheck
  PATH=$entry/bin:$PATH
}
