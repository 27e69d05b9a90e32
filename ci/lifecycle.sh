#!/usr/bin/env bash
# Tests clusters of real processes under load, whose histories must be linearizable. The arguments
# select parts; by default, all of them run.
#
#   lifecycle   adds, replaces, restarts, partitions and removes members, and exhausts the quota
#   repair      damages the files of a cluster, which must repair itself
#   migration   moves etcd 3.7 to Quorate and back by replacing its members, and then etcd 3.5, 3.6
#               and 3.7 in place, as `quoratectl check migration` plans
#   seeded      migrates in place with the faults that each of SEEDS (default: "1 2 3") chooses
#
# If ETCD names etcd's binary, `lifecycle` also runs it as a baseline, and `migration` uses it for
# the member replacement. SEED selects the load. QUORATE_BIN names a directory of built binaries.
set -euo pipefail
cd "$(dirname "$0")/.."
source ci/lib/tools.sh

require_binaries quorate quoratectl quorateutl quorate-bench
options=(--server "$bin/quorate" --seed "${SEED:-1}")

lifecycle() {
    # The default mode would leave out the partitions and still pass.
    local network=namespaces
    if ! has_network_namespaces; then
        report_skip "partitions need network namespaces, which are not permitted here"
        network=loopback
    fi
    "$bin/quorate-bench" lifecycle "${options[@]}" --network "$network" ${ETCD:+--beside "$ETCD"}
}

repair() {
    "$bin/quorate-bench" repair "${options[@]}"
}

migration() {
    # A local variable, so that a later `lifecycle` part does not gain a baseline.
    local ETCD=${ETCD:-}
    require_etcd
    echo "etcd by replacing its members"
    "$bin/quorate-bench" migrate "${options[@]}" --etcd "$ETCD"
    require_go
    between=$(ci/etcd.sh 3.6.17)
    for version in 3.5.36 3.6.17 "$REFERENCE_ETCD"; do
        echo "etcd $version by the plan of quoratectl check migration"
        etcd=$(ci/etcd.sh "$version")
        "$bin/quorate-bench" migrate "${options[@]}" --etcd "$etcd" --plan "$bin/quoratectl" \
            --program "etcd-3.6=$between"
    done
}

seeded() {
    require_network_namespaces
    require_go
    between=$(ci/etcd.sh 3.6.17)
    for version in 3.5.36 3.6.17 "$REFERENCE_ETCD"; do
        etcd=$(ci/etcd.sh "$version")
        for seed in ${SEEDS:-1 2 3}; do
            echo "etcd $version with the faults of seed $seed"
            "$bin/quorate-bench" migrate --faults --server "$bin/quorate" --etcd "$etcd" \
                --program "etcd-3.6=$between" --clients 1 --rest 100 --seed "$seed"
        done
    done
}

run_parts "lifecycle repair migration seeded" "$@"
