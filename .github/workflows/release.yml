# Turns the tag vX.Y.Z into a release: packages for Linux and macOS, images, and checksums.
# docs/internals/releasing.md has the steps around it.
name: release

on:
  push:
    tags: ["v[0-9]+.[0-9]+.[0-9]+*"]

permissions:
  contents: read

defaults:
  run:
    shell: bash

jobs:
  version:
    name: check the tag
    runs-on: ubuntu-24.04
    timeout-minutes: 5
    steps:
      - uses: actions/checkout@v6
      - run: scripts/release-notes "$GITHUB_REF_NAME"

  linux:
    name: packages and image for Linux on ${{ matrix.machine }}
    needs: version
    strategy:
      matrix:
        include:
          - { machine: x86_64, runner: ubuntu-24.04 }
          - { machine: aarch64, runner: ubuntu-24.04-arm }
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@v6
      - uses: ./.github/rust
        with:
          targets: ${{ matrix.machine }}-unknown-linux-musl
      - run: sudo apt-get update -q && sudo apt-get install -y -q buildah groff-base musl-tools python3-venv redis-server
      # Builds each package and runs it. Some checks change the root directory, which needs root.
      - run: sudo --preserve-env=HOME,CARGO_HOME,RUSTUP_HOME,CI env "PATH=$PATH" scripts/test-package
      - uses: actions/upload-artifact@v6
        with:
          name: linux-${{ matrix.machine }}
          path: target/dist/redsync[-_]*
          if-no-files-found: error

  macos:
    name: tarball for macOS on ${{ matrix.machine }}
    needs: version
    strategy:
      matrix:
        include:
          - { machine: aarch64, runner: macos-15 }
          - { machine: x86_64, runner: macos-15-intel }
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@v6
      - uses: ./.github/rust
      - name: Build the tarball, and take a lock with its program
        run: |
          tarball=$(scripts/package)
          tar -C "$RUNNER_TEMP" --strip-components=1 -xzf "$tarball"
          test "$("$RUNNER_TEMP/bin/redsync" run hello -- echo held)" = held
      - uses: actions/upload-artifact@v6
        with:
          name: macos-${{ matrix.machine }}
          path: target/dist/redsync-*.tar.gz
          if-no-files-found: error

  release:
    name: publish the release
    needs: [linux, macos]
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions:
      contents: write
    steps:
      - uses: actions/checkout@v6
      - uses: actions/download-artifact@v7
        with:
          path: dist
          merge-multiple: true
      - run: sha256sum redsync* >SHA256SUMS
        working-directory: dist
      - name: Create the release
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
          IS_PRERELEASE: ${{ contains(github.ref_name, '-') }}
          SOURCE: ${{ github.server_url }}/${{ github.repository }}/blob/${{ github.ref_name }}
        run: |
          scripts/release-notes "$GITHUB_REF_NAME" | sed "s|](docs/|]($SOURCE/docs/|g" >notes.md
          gh release create "$GITHUB_REF_NAME" dist/* --verify-tag --prerelease="$IS_PRERELEASE" \
            --title "redsync ${GITHUB_REF_NAME#v}" --notes-file notes.md

  registry:
    name: push the image
    needs: release
    if: vars.IMAGE_REGISTRY != ''
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions:
      packages: write
    steps:
      - uses: actions/download-artifact@v7
        with:
          pattern: linux-*
          merge-multiple: true
      - name: Push both architectures under one tag
        env:
          REGISTRY: ${{ vars.IMAGE_REGISTRY }}
          TOKEN: ${{ github.token }}
        run: |
          buildah manifest create release
          for archive in redsync-*-image.tar; do
            buildah manifest add release "docker-archive:$archive"
          done
          buildah login --username "$GITHUB_ACTOR" --password-stdin "$REGISTRY" <<<"$TOKEN"
          buildah manifest push --all release "docker://$REGISTRY/${GITHUB_REPOSITORY,,}:${GITHUB_REF_NAME#v}"
