# Apart from the gate, because a new advisory must not fail an unrelated change.
name: advisories

on:
  schedule:
    - cron: "17 4 * * *"
  pull_request:
    paths: [Cargo.lock, .deny.toml]
  workflow_call:

permissions:
  contents: read

jobs:
  advisories:
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - run: cargo install --locked cargo-deny
      - run: cargo deny --locked check advisories
