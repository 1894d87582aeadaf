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
      image: rust:1.95-bookworm
      # The tests make namespaces, cgroups and mounts, and leave orphans to process 1.
      options: --privileged --cgroupns host --init
      # Containers are mounted below /tmp, which therefore cannot itself be an overlay.
      volumes: [/tmp]
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      # .ci/run installs cargo-deny and actionlint with it.
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - run: .ci/run
