#!/usr/bin/env bash
# The longer checks, each also runnable by itself. Needs Rust's toolchain only; what else is missing is installed here.
#
# Checks of real processes wait at times, and simulations only compute, with results that no clock changes. So the simulations
# run at the same time, on what the others leave of the processors. `lints`, `processes` or `simulations` runs one part alone.
set -euo pipefail
cd "$(dirname "$0")/.."

target=${CARGO_TARGET_DIR:-target}
# Members run as the tests were built: optimizing them takes longer than it saves.
export QUORATE_BIN=$target/debug

step() {
    local TIMEFORMAT="== $1: %0R s, of processors %0U s + %0S s"
    printf '\n== %s\n' "$1"
    time "${@:2}"
}

lints() {
    local features=quorate-sim/museum,quorate-sim-threads/interleave
    step "formatting" cargo fmt --all -- --check
    step "lints of shell scripts" ci/scripts.sh
    step "lints, and the purity fence of core" cargo clippy --workspace --all-targets --features "$features" -- -D warnings
    step "lints of the slow suites" cargo clippy --workspace --test '*' --features "$features" -- -D warnings
    step "lints of core and simulator without planted bugs" cargo clippy --workspace --bin quorate-sim --test museum -- -D warnings
    step "licences, advisories, sources" ci/deny.sh
}

processes() {
    step "slow test suites" cargo test-slow
    step "thread interleavings" ci/threads.sh
    step "the console in a browser" ci/console.sh
    step "the page of a simulated run in a browser" ci/page.sh
    step "kill -9 of real processes" ci/kill.sh
    step "the life of a cluster of real processes" ci/lifecycle.sh
    step "scenarios on real processes" ci/real.sh
    step "client programs under faults" ci/chaos.sh
    step "upgrade from the last release, and rollback" ci/upgrade.sh
    step "backups on S3 and on a full disk" ci/backup.sh
    step "the Helm chart" ci/chart.sh
    step "storage on ext4, tmpfs and overlayfs" ci/storage.sh
    step "files of a release" ci/release.sh --binaries "$QUORATE_BIN"
    step "their installation, use, replacement and removal" ci/packages.sh "$target/release-files"
    step "histories for Porcupine" ci/porcupine.sh
    step "Kubernetes' tests of its storage" ci/kubernetes.sh storage
}

simulations() {
    step "known bugs, planted" ci/museum.sh
    SIM=$target/release/quorate-sim step "simulation" ci/simulate.sh
    step "simulation of the shell" ci/shell.sh
}

docs() {
    SIM=$target/release/quorate-sim step "commands in the README and the tutorials" ci/docs.sh
}

all() {
    lints
    log=$(mktemp)
    # In a process group of its own, which ends with this script.
    set -m
    chrt --idle 0 ci/all.sh simulations >"$log" 2>&1 </dev/null &
    set +m
    simulating=$!
    trap 'kill -- "-$simulating" 2>/dev/null || true; rm -f "$log"' EXIT
    processes
    tail --lines=+1 --follow --pid="$simulating" "$log"
    wait "$simulating"
    docs
    printf '\n== all passed in %d s\n' "$SECONDS"
}

case ${1:-all} in
    all | lints | processes | simulations) "${1:-all}" ;;
    *)
        echo "usage: ci/all.sh [lints|processes|simulations]" >&2
        exit 2
        ;;
esac
