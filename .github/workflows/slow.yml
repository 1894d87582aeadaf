# The parts of `.ci/run --all`, each on its own machine. In turn they would take hours.
name: slow

on:
  schedule:
    - cron: "43 1 * * *"
  workflow_dispatch:

permissions:
  contents: read

concurrency: slow-${{ github.ref }}

jobs:
  part:
    name: ${{ matrix.part }}
    strategy:
      fail-fast: false
      matrix:
        part:
          - gate
          - units
          - compat
          - system:1/3
          - system:2/3
          - system:3/3
          - engines:trixie
          - engines:sid
          - proxies
          - guests:1/3
          - guests:2/3
          - guests:3/3
          - board
          - chaos
          - life
    runs-on: ubuntu-24.04
    timeout-minutes: 300
    # check.yml gives the reasons for these settings.
    container:
      image: rust:1.100-bookworm
      options: --privileged --cgroupns host --init
      volumes: [/tmp]
    steps:
      - uses: actions/checkout@v7
        with:
          # The upgrades build the releases from their commits.
          fetch-depth: 0
          persist-credentials: false
      # The checkout belongs to the runner's user, and the container runs as root.
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - uses: mamba-org/setup-micromamba@v3
        with:
          init-shell: none
      - run: .ci/run --all "$PART"
        env:
          PART: ${{ matrix.part }}
          # The tests of recipes then take the databases' images from Docker Hub.
          SKEP_TEST_OFFICIAL_IMAGES: 1
      - if: failure() && (matrix.part == 'compat' || matrix.part == 'life')
        uses: actions/upload-artifact@v7
        with:
          name: logs-${{ matrix.part }}
          path: |
            target/compat/*/cluster/*/log
            target/tmp/life
          if-no-files-found: ignore
