#!/usr/bin/env bash
# Rolling upgrade from each release and rollback to it, on real processes under faults. The releases
# are built from the Git history, unless RELEASED names a binary to test instead. QUORATE_BIN names
# a directory of built binaries.
set -euo pipefail
cd "$(dirname "$0")/../.."
source ci/lib/tools.sh

require_network_namespaces
[ -n "${RELEASED:-}" ] || require_releases
require_binaries quorate quorate-sim quorate-sim-real

upgrade_from() {
    echo "upgrade from $1"
    # An even seed sends a snapshot from the released server to the current one, and an odd seed the reverse.
    "$bin/quorate-sim" run --real upgrade-faults --seeds "${SEEDS:-0..2}" --jobs "$(nproc)" \
        --binary "$bin/quorate" --upgrade-from "$1"
}

if [ -n "${RELEASED:-}" ]; then
    upgrade_from "$RELEASED"
else
    for release in "${RELEASES[@]}"; do
        released=$(ci/lib/released.sh "$release")
        upgrade_from "$released"
    done
fi
