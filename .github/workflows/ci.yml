# Runs the steps of .ci/run in groups, and what needs another system or toolchain. As root, a step installs what it lacks.
# The jobs `soak` and `package` replace the steps of those names with more thorough checks.
# Images and Rust are pinned: a new Rust brings new lints, and the setuid tests need a /tmp without `nosuid`.
name: ci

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
  lints:
    name: formatting, lints, docs and the oldest dependencies
    runs-on: ubuntu-24.04
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@v6
      - uses: ./.github/rust
        with:
          components: rustfmt, clippy
          targets: wasm32-unknown-unknown
      - uses: Swatinem/rust-cache@v2
      - uses: actions/setup-java@v5
        with:
          distribution: temurin
          java-version: 25
      - run: bash .ci/run format lints docs oldest-dependencies
      # A target without files, sockets and clocks: the protocol's crate does no I/O.
      - run: cargo build --locked -p redsync-proto --target wasm32-unknown-unknown

  tests:
    name: both test suites
    runs-on: ubuntu-24.04
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@v6
      - uses: ./.github/rust
      - uses: Swatinem/rust-cache@v2
      # Under `unshare --map-root-user`, even root cannot enter another user's home of mode 0750.
      - run: chmod o+x "$HOME"
      # Some tests need root: they use a second user, PID namespaces and small file systems.
      - run: sudo --preserve-env=HOME,CARGO_HOME,RUSTUP_HOME,CI env "PATH=$PATH" bash .ci/run tests extended

  previous-release:
    name: the previous release beside this one
    runs-on: ubuntu-24.04
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@v6
        with:
          fetch-depth: 0
      - uses: ./.github/rust
      - uses: Swatinem/rust-cache@v2
      - run: sudo --preserve-env=HOME,CARGO_HOME,RUSTUP_HOME,CI env "PATH=$PATH" bash .ci/run previous-release

  api:
    name: the API of the previous release
    runs-on: ubuntu-24.04
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@v6
        with:
          fetch-depth: 0
      - uses: ./.github/rust
      - uses: taiki-e/install-action@v2
        with:
          tool: cargo-semver-checks
      - run: scripts/compare-api

  interop:
    name: the manual's code, mixed fleets and other servers
    runs-on: ubuntu-24.04
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@v6
      - uses: ./.github/rust
      - uses: Swatinem/rust-cache@v2
      - uses: actions/setup-go@v6
        with:
          go-version-file: testing/interop/go/go.mod
      - uses: actions/setup-node@v6
        with:
          node-version-file: testing/interop/node/package.json
      - uses: actions/setup-python@v6
        with:
          python-version-file: .python-version
      # For Kvrocks and Valkey.
      - uses: mamba-org/setup-micromamba@v3
        with:
          init-shell: none
      - run: sudo --preserve-env=HOME,CARGO_HOME,RUSTUP_HOME,CI env "PATH=$PATH" bash .ci/run manual interop servers

  cost:
    name: the cost of a lock and its release
    runs-on: ubuntu-24.04
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@v6
      - uses: ./.github/rust
      - uses: Swatinem/rust-cache@v2
      - run: sudo --preserve-env=HOME,CARGO_HOME,RUSTUP_HOME,CI env "PATH=$PATH" bash .ci/run cost

  platforms:
    name: lints for macOS and Windows
    runs-on: ubuntu-24.04
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@v6
      - uses: ./.github/rust
        with:
          components: rustfmt, clippy
      - uses: Swatinem/rust-cache@v2
      # For the toolchain of scripts/platforms.
      - uses: mamba-org/setup-micromamba@v3
        with:
          init-shell: none
      - run: sudo --preserve-env=HOME,CARGO_HOME,RUSTUP_HOME,CI env "PATH=$PATH" bash .ci/run platforms

  soak:
    name: the long runs, with all seeds
    runs-on: ubuntu-24.04
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@v6
      - uses: ./.github/rust
      - uses: Swatinem/rust-cache@v2
      - run: sudo --preserve-env=HOME,CARGO_HOME,RUSTUP_HOME,CI env "PATH=$PATH" bash scripts/soak

  macos:
    name: tests on macOS
    runs-on: macos-15
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v6
      - uses: ./.github/rust
      - uses: Swatinem/rust-cache@v2
      - run: scripts/test
      - run: scripts/test --extended

  windows:
    name: the library on Windows
    runs-on: windows-2025
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v6
      - uses: ./.github/rust
      - uses: Swatinem/rust-cache@v2
      - run: cargo build --locked
      - run: cargo build --locked -p redsync-lock --all-features
      # The other tests need the testkit, which needs Unix.
      - run: cargo test --locked -p redsync-proto
      - run: cargo test --locked -p redsync-guest --test extended-guest

  emulated:
    name: the library in Wine, in qemu for arm64, and with musl
    runs-on: ubuntu-24.04
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@v6
      - uses: ./.github/rust
        with:
          targets: x86_64-pc-windows-gnu, aarch64-unknown-linux-gnu, x86_64-unknown-linux-musl
      - uses: Swatinem/rust-cache@v2
      # As root, the script installs the compilers, the emulators and the server.
      - run: sudo --preserve-env=HOME,CARGO_HOME,RUSTUP_HOME,CI env "PATH=$PATH" bash scripts/platforms run windows arm64 musl

  dependencies:
    name: licences, sources and advisories of dependencies
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@v6
      - uses: EmbarkStudios/cargo-deny-action@v2

  package:
    name: packages and image
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v6
      - uses: ./.github/rust
        with:
          targets: x86_64-unknown-linux-musl
      - uses: Swatinem/rust-cache@v2
      - run: sudo apt-get update -q && sudo apt-get install -y -q groff-base musl-tools redis-server
      # One check changes the root directory, which Ubuntu allows only to root.
      - run: sudo --preserve-env=HOME,CARGO_HOME,RUSTUP_HOME,CI env "PATH=$PATH" bash scripts/test-package
      - uses: actions/upload-artifact@v6
        with:
          name: packages
          path: target/dist/redsync*

  dockerfile:
    name: the Dockerfile, from source
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v6
      - run: docker build --tag redsync .
      - run: docker run --rm --tmpfs /tmp redsync run --node sqlite:///tmp/locks.db hello -- redsync --version
