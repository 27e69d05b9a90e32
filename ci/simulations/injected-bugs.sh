#!/usr/bin/env bash
# Plants forty known bugs, one at a time, and fails unless the simulator finds each. TRAILS=20 measures how many seeds that
# takes; one trail a bug, which is what is done if nothing is said, takes less than a minute on two cores once it is built.
set -euo pipefail
cd "$(dirname "$0")/../.."

build=(--release --quiet --package quorate-sim --features museum)
cargo test "${build[@]}" --bins
cargo test "${build[@]}" --lib --test simulations -- museum:: shrink:: disaster:: suites::injected
cargo run "${build[@]}" -- museum --trails "${TRAILS:-1}" --jobs "${JOBS:-$(nproc)}"
