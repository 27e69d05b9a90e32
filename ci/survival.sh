#!/usr/bin/env bash
# Runs the survival matrix: no fault may cost etcd's Go client more watches, locks, leases or requests on Quorate than
# on etcd. The arguments go to `quorate-bench availability`, as in `--only leader-killed`.
# ETCD names etcd's binary, which is otherwise built. QUORATE_BIN names a directory of built binaries.
set -euo pipefail
cd "$(dirname "$0")/.."
source ci/lib/tools.sh

require_network_namespaces
require_go
require_etcd
debian_tool strace strace
debian_tool ss iproute2
debian_tool tc iproute2
require_binaries quorate quorate-bench
target=$(realpath --canonicalize-missing "${CARGO_TARGET_DIR:-target}")
clients=$target/go-client

(
    cd e2e/bench/go-client
    gofmt -d . | diff /dev/null -
    go_compile vet .
    go_compile test .
    go_compile build -buildvcs=false -o "$clients/3.7" .
    go_compile build -buildvcs=false -o "$clients/3.5" -modfile go-3.5.mod -tags client35 .
)
"$bin/quorate-bench" availability --survival "$clients/3.5,$clients/3.7" --ours "$bin/quorate" --etcd "$ETCD" \
    --jobs "${JOBS:-10}" --output "$target/bench" "$@"
