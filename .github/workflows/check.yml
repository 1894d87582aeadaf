name: check

on:
  push:
    branches: [main]
  pull_request:
  workflow_call:

permissions:
  contents: read

jobs:
  gate:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    container:
      # Warnings fail the gate, so the lints of a new Rust would block unrelated changes and releases.
      image: rust:1.100-bookworm
      # The tests make namespaces, cgroups and mounts, and leave orphans to process 1.
      options: --privileged --cgroupns host --init
      # Containers are mounted below /tmp, which therefore cannot itself be an overlay.
      volumes: [/tmp]
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      # .ci/run installs cargo-deny and actionlint with it.
      - uses: mamba-org/setup-micromamba@v3
        with:
          init-shell: none
      - run: .ci/run

  macos:
    strategy:
      fail-fast: false
      matrix:
        runner: [macos-26-intel, macos-26]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 60
    env:
      RUSTUP_TOOLCHAIN: "1.100"
      CARGO_INCREMENTAL: "0"
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: actions/cache@v6
        with:
          path: |
            ~/.cargo/registry
            target/debug
          key: tests-${{ matrix.runner }}-${{ hashFiles('Cargo.lock', 'Cargo.toml', '.github/workflows/check.yml') }}
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal
      - name: Install Rosetta, which runs the build's protoc
        if: runner.arch == 'ARM64'
        run: arch -x86_64 /usr/bin/true || sudo softwareupdate --install-rosetta --agree-to-license
      - name: Run the client's unit tests
        run: |
          . scripts/lib.sh
          export_protoc
          cargo test --locked --lib -p skep-deploy -p skep-daemon -p skep-cli
          cargo test --locked --lib -p skep-transport -- client:: stream::
          cargo test --locked --lib -p skep-base -- sys:: image::
