#!/usr/bin/env bash
# Rolling upgrade from the previous release and rollback to it, on real processes under faults. The
# release is built from the Git history, unless RELEASED names a binary to test instead. QUORATE_BIN
# names a directory of built binaries.
set -euo pipefail
cd "$(dirname "$0")/../.."
source ci/lib/tools.sh

require_network_namespaces
[ -n "${RELEASED:-}" ] || require_previous_release
require_binaries quorate quorate-sim quorate-sim-real

released=${RELEASED:-$(ci/lib/released.sh "$PREVIOUS_RELEASE")}

# An even seed sends a snapshot from the released server to the current one, and an odd seed the reverse.
"$bin/quorate-sim" run --real upgrade-faults --seeds "${SEEDS:-0..2}" --jobs "$(nproc)" \
    --binary "$bin/quorate" --upgrade-from "$released"
