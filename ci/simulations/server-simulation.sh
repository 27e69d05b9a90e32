#!/usr/bin/env bash
# Simulates whole members with their own async code: a fixed set of seeds, some of them twice. SEEDS sets how many.
# With FRESH set, as many seeds from there on as well.
set -euo pipefail
cd "$(dirname "$0")/../.."

seeds=${SEEDS:-220}
jobs=$(nproc)
began=$SECONDS
cargo sim-server run --seeds 0..1
cargo sim-server-test
echo "built in $((SECONDS - began)) s"
cargo sim-server run --seeds "0..$seeds" --jobs "$jobs"
cargo sim-server run scenarios/ --seeds 0..2 --jobs "$jobs"
cargo sim-server check-determinism --seeds "0..$((seeds / 4))" --jobs "$jobs"
if [ -n "${FRESH:-}" ]; then
    cargo sim-server run --seeds "$FRESH..$((FRESH + seeds))" --jobs "$jobs"
fi
