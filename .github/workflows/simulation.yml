# Runs the scenarios with fixed seeds on every change, so that a failure is caused by that change, and thousands of new
# seeds every night. Failure reports become the job summary. The artifact has the seeds, the commit, the shrunk scenario,
# an HTML report and a trace. ci/simulation.sh produces all of these, and works in any other CI system too.
# Each night also tests the search itself, with an injected bug and new mutants, and runs the fuzzers.
name: simulation

on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:
    inputs:
      seeds:
        description: "seeds, as A..B"
        default: "0..2000"

permissions:
  contents: read

jobs:
  scenarios:
    if: github.event_name != 'schedule'
    runs-on: ubuntu-latest
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v4
      - uses: actions/cache@v4
        with:
          path: |
            ~/.cargo/registry
            target
          key: simulation-${{ runner.os }}-${{ hashFiles('Cargo.lock') }}
      - run: cargo build --release --package quorate-sim
      - name: scenarios
        run: ci/simulation.sh scenarios/ --seeds 0..20 --jobs "$(nproc)"
      - name: random seeds
        if: success() || failure()
        env:
          SEEDS: ${{ github.event.inputs.seeds || '0..2000' }}
        run: ci/simulation.sh --seeds "$SEEDS" --jobs "$(nproc)"
      - name: determinism
        if: success() || failure()
        run: target/release/quorate-sim check-determinism scenarios/ --seeds 0..2
      - uses: actions/upload-artifact@v4
        if: failure()
        with:
          name: simulation
          path: simulation

  fresh-seeds:
    if: github.event_name == 'schedule'
    runs-on: ubuntu-latest
    timeout-minutes: 180
    steps:
      - uses: actions/checkout@v4
      - run: cargo build --release --package quorate-sim
      - name: scenarios
        run: |
          first=$(($(date +%s) * 1000))
          ci/simulation.sh scenarios/ --seeds "$first..$((first + 100))" --jobs "$(nproc)" --time-limit 30m
      - name: random seeds
        if: success() || failure()
        run: |
          first=$(($(date +%s) * 1000))
          ci/simulation.sh --seeds "$first..$((first + 200000))" --jobs "$(nproc)" --time-limit 60m
      - name: guided search
        if: success() || failure()
        run: |
          first=$(($(date +%s) * 1000))
          ci/simulation.sh --guided --seeds "$first..$((first + 200000))" --jobs "$(nproc)" --time-limit 60m
      - uses: actions/upload-artifact@v4
        if: failure()
        with:
          name: simulation
          path: simulation

  injected-bug:
    if: github.event_name == 'schedule'
    runs-on: ubuntu-latest
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v4
      - run: ci/simulations/canary.sh

  mutants:
    if: github.event_name == 'schedule'
    runs-on: ubuntu-latest
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v4
      - run: cargo run --release --package quorate-mutants -- --sample "$(date +%Y%m%d)"

  fuzzers:
    if: github.event_name == 'schedule'
    runs-on: ubuntu-latest
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v4
      - run: FUZZ_SECONDS=600 ci/simulations/fuzz.sh
      - uses: actions/upload-artifact@v4
        if: failure()
        with:
          name: fuzz-artifacts
          path: "*/fuzz/artifacts"
