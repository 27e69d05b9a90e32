#!/usr/bin/env bash
# Compares the simulator's figures with real processes and etcd's Go client, for every fault of the production base.
# The arguments go to `quorate-sim-real calibrate`. UPDATE_EXPECT=1 writes the table into the manual.
set -euo pipefail
cd "$(dirname "$0")/../.."
source ci/lib/tools.sh

require_network_namespaces
require_go
debian_tool strace strace
debian_tool ss iproute2
require_binaries quorate quorate-sim-real
target=$(realpath --canonicalize-missing "${CARGO_TARGET_DIR:-target}")
page=docs/simulation/calibration.md

(cd e2e/bench/go-client && go_compile build -buildvcs=false -o "$target/go-client/3.7" .)
"$bin/quorate-sim-real" calibrate --binary "$bin/quorate" --go-client "$target/go-client/3.7" \
    --out "$target/calibration" "$@"
if [ -n "${UPDATE_EXPECT:-}" ]; then
    sed --in-place '/^### Outages/,$d' "$page"
    cat "$target/calibration/calibration.md" >>"$page"
fi
