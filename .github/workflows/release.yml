# A tag publishes a release. A manual run only builds and tests the packages.
# See docs/internals/releasing.md.
name: Release

on:
  push:
    tags: ["v[0-9]*"]
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: release-${{ github.ref }}

jobs:
  check:
    runs-on: ubuntu-24.04
    timeout-minutes: 5
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - if: github.event_name == 'push'
        run: scripts/release check "$GITHUB_REF_NAME"

  test:
    needs: check
    uses: ./.github/workflows/test.yml

  linux:
    needs: check
    strategy:
      fail-fast: false
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 150
    # A binary that is linked on the runner itself would need a newer glibc than the baseline.
    container: docker.io/library/rust:1-bookworm
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: apt-get update && apt-get install -y --no-install-recommends debhelper umoci python3 redis-tools npm
      - run: rustup component add llvm-tools
      - name: Build with profile-guided optimization
        run: |
          binary=$(scripts/build-pgo)
          echo "TSUBAME_BINARY=$binary" >>"$GITHUB_ENV"
      - run: scripts/package archive
      - run: scripts/release test target/packages/*.tar.gz
      - run: scripts/package deb
      - run: scripts/package oci
      - uses: actions/upload-artifact@v5
        with:
          name: packages-${{ matrix.runner }}
          path: target/packages
          if-no-files-found: error

  # The job `test` is the part `suites`.
  verify:
    needs: linux
    strategy:
      fail-fast: false
      matrix:
        part: [swarm, rehearsal]
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    # The rehearsal creates namespaces and mounts.
    container:
      image: docker.io/library/rust:1-bookworm
      options: --privileged --init
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-node@v5
        with:
          node-version: 20
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - run: apt-get update && apt-get install -y --no-install-recommends python3-pip python3-venv python3-dev redis-tools
      - uses: actions/download-artifact@v6
        with:
          name: packages-ubuntu-24.04
          path: target/packages
      - run: scripts/release verify target/packages/*.tar.gz "$PART"
        env:
          PART: ${{ matrix.part }}

  macos:
    needs: check
    runs-on: macos-15
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: scripts/package archive
      - run: scripts/release test target/packages/*.tar.gz
      - uses: actions/upload-artifact@v5
        with:
          name: packages-macos
          path: target/packages
          if-no-files-found: error

  chart-and-crate:
    needs: check
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      # The name of an image must be in lowercase.
      - run: TSUBAME_IMAGE="ghcr.io/${GITHUB_REPOSITORY,,}" scripts/package chart
      - run: scripts/package crate
      - uses: actions/upload-artifact@v5
        with:
          name: packages-chart-and-crate
          path: target/packages
          if-no-files-found: error

  # The only job that can write to the repository and its packages. It compiles nothing.
  publish:
    if: github.event_name == 'push'
    needs: [test, linux, verify, macos, chart-and-crate]
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    environment: release
    permissions:
      contents: write
      packages: write
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v6
        with:
          pattern: packages-*
          merge-multiple: true
          path: target/packages
      - run: scripts/package checksums
      - name: Push the image and the chart
        env:
          GH_TOKEN: ${{ github.token }}
        run: |
          docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$GH_TOKEN"
          scripts/release push target/packages \
            "ghcr.io/${GITHUB_REPOSITORY,,}" "oci://ghcr.io/${GITHUB_REPOSITORY_OWNER,,}/charts"
      - name: Create a draft of the release
        env:
          GH_TOKEN: ${{ github.token }}
        run: |
          scripts/release notes | gh release create "$GITHUB_REF_NAME" target/packages/* \
            --draft --verify-tag --title "Tsubame ${GITHUB_REF_NAME#v}" --notes-file -

  # This comes last, because a version on crates.io cannot be replaced.
  publish-crate:
    needs: publish
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    environment: release
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      # `chart-and-crate` has compiled the package. No build script runs with the token.
      - run: cargo publish --locked --package tsubame-client --no-verify
        env:
          CARGO_REGISTRY_TOKEN: ${{ secrets.CARGO_REGISTRY_TOKEN }}
