name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

# No job takes a language from the runner. Each installs those that it needs, in these versions.
env:
  # Each new Rust brings new lints, so this names the patch, too. rustup reads the variable.
  RUSTUP_TOOLCHAIN: 1.100.1
  GO: "1.27"
  PYTHON: "3.15"
  NODE: "26"

jobs:
  ci:
    # Its etcd is a 3.4.
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v7
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal --component clippy,rustfmt
      - uses: Swatinem/rust-cache@v2
      - uses: actions/setup-go@v7
        with: { go-version: "${{ env.GO }}", cache-dependency-path: scripts/etcd/3.7/go.sum }
      - uses: actions/setup-python@v7
        with: { python-version: "${{ env.PYTHON }}" }
      - uses: actions/setup-node@v7
        with: { node-version: "${{ env.NODE }}" }
      - run: .ci/run

  all-checks:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v7
        with:
          # cargo-semver-checks compares with the commit of the last release.
          fetch-depth: 0
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal --component clippy,rustfmt
      - uses: actions/setup-go@v7
        with: { go-version: "${{ env.GO }}", cache-dependency-path: scripts/etcd/3.7/go.sum }
      - uses: actions/setup-python@v7
        with: { python-version: "${{ env.PYTHON }}" }
      - uses: actions/setup-node@v7
        with: { node-version: "${{ env.NODE }}" }
      - run: scripts/check --all

  oldest-rust:
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v7
      # It installs the Rust that Cargo.toml names, and takes the lowest versions of the dependencies.
      - run: scripts/oldest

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
      - uses: actions/checkout@v7
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal --target ${{ matrix.target }}
      - run: scripts/setup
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
      - uses: actions/checkout@v7
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal
      - uses: Swatinem/rust-cache@v2
      - uses: actions/setup-go@v7
        with: { go-version: "${{ env.GO }}", cache-dependency-path: "scripts/etcd/${{ matrix.line }}/go.sum" }
      - uses: actions/setup-python@v7
        with: { python-version: "${{ env.PYTHON }}" }
      - run: scripts/setup --all
      - run: |
          etcd=$(scripts/etcds ${{ matrix.line }})
          TENURE_ETCD=$etcd scripts/test -- --include-ignored --skip families:: --skip engine:: --skip storms::

  new-machine:
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v7
      # Only Rust. The README's two commands have to do with Ubuntu's packages for the rest.
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal
      - run: scripts/rehearse
