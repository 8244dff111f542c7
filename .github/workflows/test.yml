name: Test

on:
  push:
    branches: [main]
  pull_request:
  # A new advisory needs no commit.
  schedule:
    - cron: "0 4 * * 1"
  workflow_call:

permissions:
  contents: read

concurrency:
  group: test-${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  # The README's test command, without root.
  default:
    strategy:
      fail-fast: false
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: Swatinem/rust-cache@v2
      - run: scripts/test

  list-suites:
    runs-on: ubuntu-24.04
    timeout-minutes: 5
    outputs:
      suites: ${{ steps.list.outputs.suites }}
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - id: list
        shell: bash
        run: |
          suites=$(bash scripts/test --all --list | jq -Rnc '[inputs] - ["unit"] + ["advisories"]')
          echo "suites=$suites" >>"$GITHUB_OUTPUT"

  # One job for each other suite of `scripts/test --all`, and one for the dependency advisories.
  suite:
    needs: list-suites
    strategy:
      fail-fast: false
      matrix:
        suite: ${{ fromJSON(needs.list-suites.outputs.suites) }}
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    # The suites install Debian 12 packages, and the `packages` suite creates namespaces and mounts.
    container:
      image: docker.io/library/rust:1-bookworm
      options: --privileged --init
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-go@v6
        with:
          go-version: stable
          cache: false
      - uses: actions/setup-node@v5
        with:
          node-version: 20
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - name: Install the prerequisites of scripts/test
        run: |
          apt-get update
          apt-get install -y --no-install-recommends \
            python3-pip python3-venv python3-dev default-jdk-headless maven systemd
          rustup component add clippy rustfmt
      - uses: Swatinem/rust-cache@v2
        with:
          key: ${{ matrix.suite }}
      - run: scripts/test --strict "$SUITE"
        env:
          SUITE: ${{ matrix.suite }}

  # The tasks of docs/docker.md and docs/kubernetes.md, with the image of the Dockerfile.
  kubernetes:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: azure/setup-helm@v4
        with:
          version: v4.2.0
      - run: docker build --tag tsubame:test .
      - run: sudo packaging/test_docker.py tsubame:test
      - uses: helm/kind-action@v1
        with:
          cluster_name: tsubame
      - run: kind load docker-image --name tsubame tsubame:test
      - run: packaging/test_kubernetes.py --context kind-tsubame --image tsubame:test

  # The oldest supported Rust version, which is `rust-version` in Cargo.toml.
  minimum-rust:
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: |
          version=$(sed -n 's/^rust-version = "\(.*\)"/\1/p' Cargo.toml)
          rustup toolchain install "$version" --profile minimal
          cargo "+$version" check --locked --package tsubame
          cargo "+$version" check --locked --package tsubame-client --all-features
