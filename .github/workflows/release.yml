# A tag such as v0.4.0 makes a draft of a release, and publishes the book. See "Releasing" in docs/internals/contributing.md.
name: release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

env:
  RELEASES_URL: ${{ github.server_url }}/${{ github.repository }}/releases/download

defaults:
  run:
    shell: bash

jobs:
  check:
    uses: ./.github/workflows/check.yml

  advisories:
    uses: ./.github/workflows/advisories.yml

  linux:
    strategy:
      matrix:
        include:
          - { platform: x86_64-linux, runner: ubuntu-24.04 }
          - { platform: aarch64-linux, runner: ubuntu-24.04-arm }
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 60
    # The binary has the C library of this image, as in the tests.
    container: rust:1.95-bookworm
    env:
      PLATFORM: ${{ matrix.platform }}
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - run: SKEP_RELEASES_URL=$RELEASES_URL scripts/dist
      - name: The binary has the version of the tag
        run: test "$(target/dist/skep --version)" = "skep ${GITHUB_REF_NAME#v}"
      - run: scripts/release pack target/dist/skep "$PLATFORM" files
      - uses: actions/upload-artifact@v4
        with:
          name: packed-${{ matrix.platform }}
          path: files
          if-no-files-found: error

  macos:
    strategy:
      matrix:
        include:
          - { platform: x86_64-macos, runner: macos-26-intel }
          - { platform: aarch64-macos, runner: macos-26 }
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 120
    env:
      PLATFORM: ${{ matrix.platform }}
      RUSTUP_TOOLCHAIN: "1.95"
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal
      - name: Install Rosetta, which runs the build's protoc
        if: runner.arch == 'ARM64'
        run: arch -x86_64 /usr/bin/true || sudo softwareupdate --install-rosetta --agree-to-license
      - name: Run the client's unit tests
        run: |
          . scripts/lib.sh
          export_protoc
          cargo test --locked --lib -p skep-front
          cargo test --locked --lib -p skep-transport -- client:: stream::
          cargo test --locked --lib -p skep-base -- sys:: image::
      - run: SKEP_RELEASES_URL=$RELEASES_URL scripts/dist
      - name: The binary has the version of the tag
        run: test "$(target/dist/client/skep --version)" = "skep ${GITHUB_REF_NAME#v}"
      - run: scripts/release pack target/dist/client/skep "$PLATFORM" files
      - uses: actions/upload-artifact@v4
        with:
          name: packed-${{ matrix.platform }}
          path: files
          if-no-files-found: error

  finish:
    needs: [linux, macos]
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v4
        with:
          pattern: packed-*
          path: files
          merge-multiple: true
      - run: SKEP_RELEASES_URL=$RELEASES_URL scripts/release finish files
      - uses: actions/upload-artifact@v4
        with:
          name: release
          path: files
          if-no-files-found: error

  # The files have no public address yet, so a directory is their mirror.
  install:
    needs: finish
    strategy:
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm, macos-26-intel, macos-26]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 20
    steps:
      - uses: actions/download-artifact@v4
        with:
          name: release
          path: ${{ github.ref_name }}
      - name: The script installs skep
        run: |
          SKEP_RELEASES_URL=file://$PWD sh <"$GITHUB_REF_NAME/install.sh"
          test "$(skep --version)" = "skep ${GITHUB_REF_NAME#v}"
      - name: The formula installs skep
        if: matrix.runner == 'macos-26'
        run: |
          formulae=$(brew --repository local/skep)/Formula
          mkdir -p "$formulae"
          sed "s|$RELEASES_URL|file://$PWD|" "$GITHUB_REF_NAME/skep.rb" >"$formulae/skep.rb"
          brew install local/skep/skep
          brew test local/skep/skep

  draft:
    needs: [check, advisories, install]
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
          name: release
          path: files
      - name: Take this version's release notes, with links to its manual
        run: |
          tail -n +3 "docs/releases/${GITHUB_REF_NAME#v}.md" | sed "s|](#|](${GITHUB_REF_NAME#v}.md#|g" |
            sed "s|](|]($GITHUB_SERVER_URL/$GITHUB_REPOSITORY/blob/$GITHUB_REF_NAME/docs/releases/|g" >changes.md
          test -s changes.md
      - name: Begin the notes with the line that installs this version
        run: |
          cat - changes.md >notes.md <<END
          ~~~sh
          curl -fsSL $RELEASES_URL/$GITHUB_REF_NAME/install.sh | sh
          ~~~

          END
      - run: gh release create "$GITHUB_REF_NAME" --draft --verify-tag --notes-file notes.md files/*
        env:
          GH_TOKEN: ${{ github.token }}

  book:
    needs: linux
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v4
        with:
          name: packed-x86_64-linux
          path: files
      - run: tar -xzf files/skep-*-x86_64-linux.tar.gz -C files skep
      - run: cargo install --locked --version 0.5.2 mdbook
      - run: SKEP_BIN=files/skep SKEP_REPOSITORY_URL=$GITHUB_SERVER_URL/$GITHUB_REPOSITORY scripts/book
      - uses: actions/upload-pages-artifact@v3
        with:
          path: target/book

  # This job comes last, so that a repository without GitHub Pages still gets its draft.
  pages:
    needs: [book, draft]
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    permissions:
      pages: write
      id-token: write
    environment:
      name: github-pages
      url: ${{ steps.deploy.outputs.page_url }}
    steps:
      - id: deploy
        uses: actions/deploy-pages@v4
