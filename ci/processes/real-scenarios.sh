#!/usr/bin/env bash
# Runs a few scenarios on real processes in network namespaces. If ETCD names etcd's binary, it runs them too.
# QUORATE_BIN names a directory of built binaries.
set -euo pipefail
cd "$(dirname "$0")/../.."
source ci/lib/tools.sh

require_binaries quorate quorate-sim quorate-sim-real
require_network_namespaces
"$bin/quorate-sim" run --real leader-one-way-cut heavy-loss lock-across-leaders working-member-replaced \
    --cut 5s --jobs "$(nproc)" --binary "$bin/quorate" ${ETCD:+--binary "$ETCD"}
