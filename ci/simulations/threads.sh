#!/usr/bin/env bash
# Explores thread interleavings: checks that the injected races are found, and then that a fixed set of seeds passes.
# SEEDS sets the number of seeds. If FRESH is set, as many seeds from that number on run as well.
set -euo pipefail
cd "$(dirname "$0")/../.."

seeds=${SEEDS:-2000}
binary=${CARGO_TARGET_DIR:-target}/debug/quorate-sim-threads
# With --workspace, Cargo reuses the dependencies that `cargo test` has built.
cargo test --quiet --workspace --features quorate-sim-threads/interleave --test interleavings
"$binary" --seeds "0..$seeds" --fail-fast
if [ -n "${FRESH:-}" ]; then
    "$binary" --seeds "$FRESH..$((FRESH + seeds))" --fail-fast
fi
