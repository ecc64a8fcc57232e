name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: true

jobs:
  # One job, so that all stages share one build.
  stages:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    env:
      RUSTUP_TOOLCHAIN: 1.100.1
    defaults:
      run:
        # Tests mount disks and create namespaces. sudo would reset PATH and HOME.
        shell: bash -c "sudo --preserve-env env PATH=$PATH HOME=$HOME bash -e {0}"
    steps:
      - uses: actions/checkout@v5
        with:
          # The last release is built from its commit.
          fetch-depth: 0
          persist-credentials: false
      - uses: dtolnay/rust-toolchain@v1
        with:
          toolchain: ${{ env.RUSTUP_TOOLCHAIN }}
          components: clippy, rustfmt
      - uses: actions/setup-go@v6
        with:
          go-version-file: interop/go/go.mod
          cache: false
      - uses: actions/setup-node@v5
        with:
          node-version: 26
      - uses: actions/setup-python@v6
        with:
          python-version-file: .python-version
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - uses: actions/cache@v4
        with:
          path: ~/.cache/retcd
          key: tools-${{ env.RUSTUP_TOOLCHAIN }}-${{ hashFiles('.ci/*', 'packaging/*.sh', 'packaging/last-release', 'interop/programs.sh') }}
          restore-keys: tools-
      - run: .ci/run quick
      - run: .ci/run lint
      - run: .ci/run system
      - run: .ci/run compatibility
      - run: .ci/run manual
      - run: .ci/run console
