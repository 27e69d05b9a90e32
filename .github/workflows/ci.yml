# Runs the gate on every change, and the full tier nightly, for release tags and on request.
name: ci

on:
  push:
    branches: [main]
    tags: ["v*"]
  pull_request:
  schedule:
    - cron: "47 1 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  checks:
    strategy:
      fail-fast: false
      matrix:
        # A change gets the gate. Otherwise, each group of `ci/all.sh list` is one job.
        checks: >-
          ${{ fromJSON((github.event_name == 'pull_request' || (github.event_name == 'push' && github.ref_type == 'branch'))
          && '["gate"]'
          || '["lints", "processes", "simulations", "compatibility", "load", "release"]') }}
    runs-on: ubuntu-latest
    timeout-minutes: ${{ matrix.checks == 'gate' && 60 || 240 }}
    # The checks install Debian packages, and create mount and network namespaces.
    container:
      image: rust:1.95-bookworm
      options: --privileged --init
    env:
      DENY_ADVISORIES: must
      # Incremental state would overflow the cache.
      CARGO_INCREMENTAL: 0
    steps:
      - uses: actions/checkout@v4
        with:
          # The upgrade check builds the previous release.
          fetch-depth: 0
      - uses: actions/setup-go@v5
        with:
          go-version: stable
          cache: false
      # The checks install helm, cargo-deny and etcd 3.4 with micromamba.
      - uses: mamba-org/setup-micromamba@v2
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none
      - run: git config --global --add safe.directory "$PWD"
      # The nightly builds would evict these caches. Without target/checks, every job runs all its checks.
      - uses: actions/cache@v4
        if: matrix.checks == 'gate'
        with:
          path: |
            /usr/local/cargo/registry
            /usr/local/cargo/bin/cargo-*
            target/*
            !target/checks
          key: ${{ matrix.checks }}-${{ hashFiles('Cargo.lock', 'Cargo.toml', 'ci/lib/tools.sh') }}
          restore-keys: ${{ matrix.checks }}-
      - if: github.event_name == 'schedule'
        run: echo "FRESH=$(date +%s)000" >>"$GITHUB_ENV"
      # Only these two jobs start with `cargo test`.
      - run: ${{ (matrix.checks == 'gate' || matrix.checks == 'processes') && '.ci/run' || 'ci/all.sh' }} ${{ matrix.checks }}

  # The README's commands on the portable fallbacks. The other checks need Linux.
  macos:
    runs-on: macos-latest
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v4
      - run: rustup toolchain install 1.95 --profile minimal && rustup default 1.95
      # raft-proto bundles no protoc for Apple Silicon, and rejects releases after 21.12.
      - run: |
          cd "$RUNNER_TEMP"
          curl -fsSLO https://github.com/protocolbuffers/protobuf/releases/download/v21.12/protoc-21.12-osx-aarch_64.zip
          unzip -q protoc-21.12-osx-aarch_64.zip -d protoc
          echo "PROTOC=$PWD/protoc/bin/protoc" >>"$GITHUB_ENV"
      # Some tests listen on a second loopback address, which macOS does not configure.
      - run: sudo ifconfig lo0 alias 127.0.0.2
      - run: cargo build --locked
      - run: cargo test --locked --no-fail-fast
