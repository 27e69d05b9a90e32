#!/usr/bin/env bash
# Simulates the scenarios and a fixed set of seeds, so that a failure is the change's. SEEDS sets how many.
# With FRESH set, as many seeds from there on are simulated as well: for runs that look for what nobody has seen yet,
# such as FRESH=$(date +%s)000 each night. SIM names a simulator that is built already.
set -euo pipefail
cd "$(dirname "$0")/../.."

seeds=${SEEDS:-2000}
[ -n "${SIM:-}" ] || cargo build --release --quiet --package quorate-sim
sim=${SIM:-${CARGO_TARGET_DIR:-target}/release/quorate-sim}
jobs=${JOBS:-$(nproc)}
"$sim" run scenarios/ --seeds 0..20 --jobs "$jobs"
"$sim" check-determinism scenarios/ --seeds 0..2 --jobs "$jobs"
"$sim" run --seeds "0..$seeds" --jobs "$jobs"
"$sim" check-determinism --seeds "0..$((seeds / 4))" --jobs "$jobs"
if [ -n "${FRESH:-}" ]; then
    "$sim" run --guided --jobs "$jobs" --seeds "$FRESH..$((FRESH + seeds))"
    "$sim" repair --jobs "$jobs" --seeds "$FRESH..$((FRESH + seeds))"
fi
"$sim" backup --seeds "0..$((seeds / 4))" --jobs "$jobs"
"$sim" repair --seeds "0..$seeds" --jobs "$jobs"
"$sim" crash-points --every 1 --jobs "$jobs"
