#!/usr/bin/env bash
# Injects every registered bug, one at a time, and fails unless the simulator finds each. TRAILS sets the number of
# independent searches per bug. The default is one; TRAILS=20 measures how many seeds a bug needs.
set -euo pipefail
cd "$(dirname "$0")/../.."

build=(--release --quiet --package quorate-sim --features museum)
cargo test "${build[@]}" --bins
cargo test "${build[@]}" --lib --test simulations -- museum:: injected_bugs:: shrink::
cargo run "${build[@]}" -- injected-bugs --trails "${TRAILS:-1}" --jobs "${JOBS:-$(nproc)}"
