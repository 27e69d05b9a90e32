#!/usr/bin/env bash
# Writes a profile of the server under quorate-bench's loads, for the compiler to optimize by (docs/reference/performance.md).
#   ci/lib/profile.sh FILE COMMAND...
# The command is the one of cargo's that will build the server, with --profile dist and --target: the names of functions in the profile depend on it.
# QUORATE_BENCH names the program of the loads, if it is built already. Needs Go, and rustup, which brings the tool that merges profiles.
set -euo pipefail
profile=$(realpath "${1:?usage: ci/lib/profile.sh FILE COMMAND...}")
shift
cd "$(dirname "$0")/../.."
source ci/lib/tools.sh

target=$(realpath --canonicalize-missing "${CARGO_TARGET_DIR:-target}")
host=$(host_target)
profdata=$(llvm_tools)/llvm-profdata

echo "== the loads"
[ -n "${QUORATE_BENCH:-}" ] || cargo build --release --locked --bin quorate-bench
bench=${QUORATE_BENCH:-$target/release/quorate-bench}
conda_tool go go-nocgo
go_client=$target/go-client/3.7
(cd e2e/bench/go-client && go_compile build -buildvcs=false -o "$go_client" .)

echo "== a server that counts"
# Members of the loads are killed, so their counts have to be in files all the time.
RUSTFLAGS="${RUSTFLAGS:-} -Cprofile-generate -Cllvm-args=-runtime-counter-relocation $NO_VALUE_PROFILES" \
    "$@" --bin quorate --target-dir "$target/counting"
counting=$target/counting/$host/dist/quorate

echo "== training"
counts=$(mktemp -d)
trap 'rm -rf "$counts"' EXIT
train() {
    LLVM_PROFILE_FILE=$counts/%m%c.profraw "$bench" "$@" --ours "$counting" --output "$counts" >/dev/null
}
beside_itself=(--etcd "$counting" --rounds 1 --seconds 1)
train compare "${beside_itself[@]}" --keys 300000
train compare "${beside_itself[@]}" --keys 50000 --members 3
# The second workload, custom-resources, is left out so that it can show the gain on a load that was not trained.
train kubernetes --go-client "$go_client" --nodes 10000 --pod-bytes 4000 --seconds 40 --compaction-seconds 10 \
    --keep-going
train memory --encrypted --pods 3000 --points 1
"$profdata" merge --output "$profile" "$counts"/*.profraw
