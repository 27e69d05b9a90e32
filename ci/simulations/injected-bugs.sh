#!/usr/bin/env bash
# Injects the registered bugs one at a time, and fails unless the simulator finds each. model.sh covers the few that are
# left to the model. SEARCHES sets the number of searches per bug: one by default, and 20 to measure the seeds needed.
set -euo pipefail
cd "$(dirname "$0")/../.."

build=(--release --quiet --package quorate-sim --features museum)
cargo test "${build[@]}" --bins
cargo test "${build[@]}" --lib --test simulations -- bugs:: shrink::
cargo run "${build[@]}" -- injected-bugs --searches "${SEARCHES:-1}" --jobs "${JOBS:-$(nproc)}"
