# A tag such as v0.4.0 makes a draft of a release, and publishes the book. A run that is started by hand does
# all but those two steps. See "Releasing" in docs/internals/contributing.md.
name: release

on:
  push:
    tags: ["v*"]
  workflow_dispatch:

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

  version:
    runs-on: ubuntu-24.04
    timeout-minutes: 5
    outputs:
      tag: ${{ steps.read.outputs.tag }}
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - id: read
        name: Read the version, which a pushed tag must have too
        run: |
          tag=v$(sed -n 's/^version = "\(.*\)"$/\1/p' Cargo.toml | sed -n 1p)
          test "$GITHUB_EVENT_NAME" != push || test "$GITHUB_REF_NAME" = "$tag"
          echo "tag=$tag" >>"$GITHUB_OUTPUT"

  linux:
    needs: version
    strategy:
      fail-fast: false
      matrix:
        include:
          - { platform: x86_64-linux, runner: ubuntu-24.04 }
          - { platform: aarch64-linux, runner: ubuntu-24.04-arm }
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 120
    # The binary has the C library of this image, as in the tests.
    container: rust:1.100-bookworm
    env:
      PLATFORM: ${{ matrix.platform }}
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: actions/cache@v6
        with:
          path: |
            /usr/local/cargo/registry
            target/dist
          key: dist-${{ matrix.runner }}-${{ hashFiles('Cargo.lock', 'Cargo.toml', 'scripts/dist', '.github/workflows/release.yml') }}
      - run: SKEP_RELEASES_URL=$RELEASES_URL scripts/dist
      - run: scripts/release pack target/dist/skep "$PLATFORM" files
      - uses: actions/upload-artifact@v7
        with:
          name: packed-${{ matrix.platform }}
          path: files
          if-no-files-found: error

  macos:
    needs: version
    strategy:
      fail-fast: false
      matrix:
        include:
          - { platform: x86_64-macos, runner: macos-26-intel }
          - { platform: aarch64-macos, runner: macos-26 }
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 120
    env:
      PLATFORM: ${{ matrix.platform }}
      RUSTUP_TOOLCHAIN: "1.100"
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal
      - name: Install Rosetta, which runs the build's protoc
        if: runner.arch == 'ARM64'
        run: arch -x86_64 /usr/bin/true || sudo softwareupdate --install-rosetta --agree-to-license
      - uses: actions/cache@v6
        with:
          path: |
            ~/.cargo/registry
            target/dist
          key: dist-${{ matrix.runner }}-${{ hashFiles('Cargo.lock', 'Cargo.toml', 'scripts/dist', '.github/workflows/release.yml') }}
      - run: SKEP_RELEASES_URL=$RELEASES_URL scripts/dist
      - run: scripts/release pack target/dist/client/skep "$PLATFORM" files
      - uses: actions/upload-artifact@v7
        with:
          name: packed-${{ matrix.platform }}
          path: files
          if-no-files-found: error

  finish:
    needs: [linux, macos]
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v8
        with:
          pattern: packed-*
          path: files
          merge-multiple: true
      - run: SKEP_RELEASES_URL=$RELEASES_URL scripts/release finish files
      - uses: actions/upload-artifact@v7
        with:
          name: release
          path: files
          if-no-files-found: error

  # The files have no public address yet, so a directory is their mirror.
  install:
    needs: [version, finish]
    env:
      TAG: ${{ needs.version.outputs.tag }}
    strategy:
      fail-fast: false
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm, macos-26-intel, macos-26]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 20
    steps:
      - uses: actions/download-artifact@v8
        with:
          name: release
          path: ${{ env.TAG }}
      - name: The script installs skep
        run: |
          SKEP_RELEASES_URL=file://$PWD sh <"$TAG/install.sh"
          test "$(skep --version)" = "skep ${TAG#v}"
      - name: The formula installs skep
        if: matrix.runner == 'macos-26'
        run: |
          formulae=$(brew --repository local/skep)/Formula
          mkdir -p "$formulae"
          sed "s|$RELEASES_URL|file://$PWD|" "$TAG/skep.rb" >"$formulae/skep.rb"
          brew install local/skep/skep
          brew test local/skep/skep

  # Without a container, so that the site meets Ubuntu's own kernel and AppArmor profiles.
  first-site:
    needs: finish
    strategy:
      fail-fast: false
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v8
        with:
          name: release
          path: files
      - run: sudo env SKEP_DISPOSABLE_MACHINE=1 scripts/rehearse bare
      - run: sudo env SKEP_DISPOSABLE_MACHINE=1 scripts/rehearse first-site files

  rocky:
    needs: finish
    strategy:
      fail-fast: false
      matrix:
        release: [9, 10]
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    env:
      RELEASE: ${{ matrix.release }}
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v8
        with:
          name: release
          path: files
      # A job's own container cannot have systemd as its process 1.
      - name: Boot Rocky Linux
        run: |
          printf 'FROM rockylinux/rockylinux:%s\nRUN dnf install -y systemd tar gzip\n' "$RELEASE" | docker build --tag rocky -
          docker run --detach --name rocky --privileged --tmpfs /run --volume /var/lib/skep --volume "$PWD:/skep:ro" rocky /sbin/init
          timeout 120 sh -c 'until docker exec rocky systemctl is-active multi-user.target; do sleep 1; done'
      - run: docker exec --env SKEP_DISPOSABLE_MACHINE=1 rocky /skep/scripts/rehearse packages /skep/files

  draft:
    needs: [version, check, advisories, install, first-site, rocky]
    env:
      TAG: ${{ needs.version.outputs.tag }}
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    permissions:
      contents: write
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v8
        with:
          name: release
          path: files
      - name: Take this version's release notes, with links to its manual
        run: |
          tail -n +3 "docs/releases/${TAG#v}.md" | sed "s|](#|](${TAG#v}.md#|g" |
            sed "s|](|]($GITHUB_SERVER_URL/$GITHUB_REPOSITORY/blob/$TAG/docs/releases/|g" >changes.md
          test -s changes.md
      - name: Begin the notes with the line that installs this version
        run: |
          cat - changes.md >notes.md <<END
          ~~~sh
          curl -fsSL $RELEASES_URL/$TAG/install.sh | sh
          ~~~

          END
      - if: github.event_name == 'push'
        run: gh release create "$TAG" --draft --verify-tag --notes-file notes.md files/*
        env:
          GH_TOKEN: ${{ github.token }}

  book:
    needs: linux
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v8
        with:
          name: packed-x86_64-linux
          path: files
      - run: tar -xzf files/skep-*-x86_64-linux.tar.gz -C files skep
      - run: cargo install --locked --version 0.5.2 mdbook
      - run: SKEP_BIN=files/skep SKEP_REPOSITORY_URL=$GITHUB_SERVER_URL/$GITHUB_REPOSITORY scripts/book
      - uses: actions/upload-pages-artifact@v5
        with:
          path: target/book

  # This job comes last, so that a repository without GitHub Pages still gets its draft.
  pages:
    if: github.event_name == 'push'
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
        uses: actions/deploy-pages@v5
