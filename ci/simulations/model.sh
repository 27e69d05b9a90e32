#!/usr/bin/env bash
# Checks the model of docs/internals/raft.md, and compares the core with it.
set -euo pipefail
cd "$(dirname "$0")/../.."

# The gate formats this package and checks its dependencies, but does not compile it.
cargo clippy --version >/dev/null 2>&1 || rustup component add clippy
cargo clippy --release --quiet --package quorate-model --features replay -- -D warnings
cargo model counterexamples | grep '^without'
cargo model replay
cargo model search
