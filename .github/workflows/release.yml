# A tag such as v0.4.0 makes a draft of a release. See "Releasing" in docs/internals/contributing.md.
name: release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

defaults:
  run:
    shell: bash

jobs:
  check:
    uses: ./.github/workflows/check.yml

  advisories:
    uses: ./.github/workflows/advisories.yml

  build:
    strategy:
      matrix:
        include:
          - { processor: x86_64, runner: ubuntu-24.04 }
          - { processor: aarch64, runner: ubuntu-24.04-arm }
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 60
    # The binary has the C library of this image, as in the tests.
    container: rust:1.95-bookworm
    env:
      PROCESSOR: ${{ matrix.processor }}
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - run: scripts/dist
      - name: The binary has the version of the tag
        run: test "$(target/dist/skep --version)" = "skep ${GITHUB_REF_NAME#v}"
      - name: Pack
        run: |
          mkdir files
          tar -czf "files/skep-${GITHUB_REF_NAME#v}-$PROCESSOR-linux.tar.gz" -C target/dist skep NOTICES
          cp target/dist/*.deb files
      - uses: actions/upload-artifact@v4
        with:
          name: ${{ matrix.processor }}
          path: files
          if-no-files-found: error

  draft:
    needs: [check, advisories, build]
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    permissions:
      contents: write
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v4
        with:
          path: files
          merge-multiple: true
      - run: sha256sum skep* >SHA256SUMS
        working-directory: files
      - name: Take this version's release notes, with links to its manual
        run: |
          tail -n +3 "docs/releases/${GITHUB_REF_NAME#v}.md" | sed "s|](#|](${GITHUB_REF_NAME#v}.md#|g" |
            sed "s|](|]($GITHUB_SERVER_URL/$GITHUB_REPOSITORY/blob/$GITHUB_REF_NAME/docs/releases/|g" >notes.md
          test -s notes.md
      - run: gh release create "$GITHUB_REF_NAME" --draft --verify-tag --notes-file notes.md files/*
        env:
          GH_TOKEN: ${{ github.token }}
