#!/usr/bin/env bash
# Runs the nightly guided search on new seeds with one injected bug, and fails unless the search reports that bug.
# A search that can no longer fail would otherwise look like a clean night. BUG names the bug, TIME_LIMIT bounds the
# search, and SIM names a simulator that is built already, with the feature museum.
set -euo pipefail
cd "$(dirname "$0")/../.."

# This bug shows only if a member restarts after a compaction has removed its newest revision.
bug=${BUG:-B25}
[ -n "${SIM:-}" ] || cargo build --release --quiet --package quorate-sim --features museum
sim=${SIM:-${CARGO_TARGET_DIR:-target}/release/quorate-sim}
out=$(mktemp -d)
trap 'rm -rf "$out"' EXIT

first=$(($(date +%s) * 1000))
status=0
SIM=$sim OUT=$out ci/simulation.sh --guided --seeds "$first..$((first + 200000))" --jobs "${JOBS:-$(nproc)}" \
    --time-limit "${TIME_LIMIT:-20m}" --fail-fast --inject-bug "$bug" || status=$?
# An error in a script exits with 1 too, but reports no cause.
if [ "$status" != 1 ] || ! jq --exit-status --slurp 'any(.cause)' "$out/results.jsonl" >/dev/null; then
    echo "the search has missed the bug $bug, and exited with $status" >&2
    exit 1
fi
cat "$out/summary.md"
echo "the search has found the bug $bug"
