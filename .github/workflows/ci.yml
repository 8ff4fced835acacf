name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

env:
  # Each new Rust brings new lints. The jobs that lint use this one, until a commit raises it.
  LINTS: 1.100.1

jobs:
  ci:
    # Its etcd is a 3.4.
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v4
      - run: rustup toolchain install "$LINTS" --profile minimal --component clippy,rustfmt
      - uses: Swatinem/rust-cache@v2
      - run: rustup run "$LINTS" .ci/run

  all-checks:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v4
        with:
          # cargo-semver-checks compares with the commit of the last release.
          fetch-depth: 0
      - run: rustup toolchain install "$LINTS" --profile minimal --component clippy,rustfmt
      - run: rustup run "$LINTS" scripts/check --all

  oldest-rust:
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v4
      # With the lowest versions of the dependencies, and then with those of Cargo.lock.
      - run: scripts/oldest
      - run: cargo +1.100 check --locked --all-features --all-targets

  other-systems:
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    strategy:
      fail-fast: false
      matrix:
        include:
          - { target: aarch64-apple-darwin, features: cli }
          - { target: x86_64-unknown-freebsd, features: cli }
          - { target: i686-unknown-linux-musl, features: cli }
          - { target: x86_64-pc-windows-msvc, features: fake }
    steps:
      - uses: actions/checkout@v4
      - run: scripts/setup
      - run: rustup target add ${{ matrix.target }}
      - run: cargo check --locked --target ${{ matrix.target }} --features ${{ matrix.features }}
        env:
          # Nothing is linked, so ring's C code needs no compiler for the target.
          TARGET_CC: "true"
          TARGET_AR: "true"

  other-etcds:
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    strategy:
      fail-fast: false
      matrix:
        line: ["3.5", "3.6", "3.7"]
    steps:
      - uses: actions/checkout@v4
      - uses: Swatinem/rust-cache@v2
      - run: scripts/setup --all
      - run: |
          etcd=$(scripts/etcds ${{ matrix.line }})
          TENURE_ETCD=$etcd scripts/test -- --include-ignored --skip families:: --skip engine:: --skip storms::

  new-machine:
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v4
      - run: scripts/rehearse
