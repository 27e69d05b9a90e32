#!/usr/bin/env bash
# Tests `quorate-sim chaos` with published etcd clients. Each program with a known mistake must get its verdict, its
# corrected twin and the other clients' workloads must pass, and the tutorial must print what it shows.
# QUORATE_BIN names a directory of built binaries. `ci/processes/chaos.sh rust` also builds, lints and runs the Rust client's
# workload, which takes several minutes.
set -euo pipefail
cd "$(dirname "$0")/../.."
source ci/lib/tools.sh

require_go
require_binaries quorate quorate-sim quorate-sim-chaos
QUORATE_BIN=$bin
export QUORATE_BIN
programs=target/chaos-programs/bin
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

# Starts a background check that `quorate-sim chaos` with the remaining arguments prints the pattern $1. The programs
# run for a fixed time, so a starved machine can end one before its mistake shows: a verdict gets three attempts.
expect() {
    local log=$work/$((++checks)).log attempts=3
    [[ $1 != *passed* ]] || attempts=1
    (
        for _ in $(seq "$attempts"); do
            "$QUORATE_BIN/quorate-sim" chaos --shrink-runs 0 --out "$log.reports" "${@:2}" >"$log" 2>&1 || true
            if grep --quiet --extended-regexp "$1" "$log"; then exit; fi
        done
        printf 'FAILED: no "%s" from: %s\n%s\n' "$1" "${*:2}" "$(cat "$log")" | tee "$log.failed"
    ) &
    [ "$(jobs -r | wc -l)" -lt 4 ] || wait -n
}
checks=0

cargo fmt --check --manifest-path e2e/chaos/programs/rust/Cargo.toml
JETCD_VERSIONS=0.8.6 e2e/chaos/programs/build.sh go java node python "$@"

# This verdict needs 40 failed writes in a second. A debug build reaches that only without other load.
no_backoff=(--seed 1 --deny no-backoff -- "$programs/mistakes" no-backoff)
expect "FAILED.*no-backoff" "${no_backoff[@]}"
wait
expect "seed .*: passed" "${no_backoff[@]}" --fixed

while read -r name verdict options; do
    read -ra options <<<"$options"
    expect "FAILED.*$verdict" "${options[@]}" -- "$programs/mistakes" "$name"
    expect "seed .*: passed" "${options[@]}" -- "$programs/mistakes" "$name" --fixed
done <<'END'
watch-from-now missed-events --seed 2
watch-from-header missed-events --seed 2
ignore-compaction missed-events --seed 1
resend-write duplicate-write --seed 2
lost-lock unfenced-write --seed 1
dead-lease no-recovery --seed 1
no-failover no-failover --seed 0 --deny no-failover
no-timeout no-failover --seed 4 --deny no-failover
stale-token no-recovery --seed 1 --auth --tls
END
for client in go jetcd-0.8.6 pyetcd etcd3gw "$@"; do
    expect "seed 2: passed \(" --seed 2 -- "$programs/$client-workload" --duration 10
done
# This client resends transactions.
expect "FAILED.*duplicate-write" --seed 2 --deny duplicate-write -- "$programs/node-workload"
wait
! compgen -G "$work/*.failed" >/dev/null || exit 1
echo "$checks programs got the expected verdict"

SIM=$QUORATE_BIN/quorate-sim ci/release/docs.sh docs/simulation/chaos.md
