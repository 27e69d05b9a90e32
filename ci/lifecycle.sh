#!/usr/bin/env bash
# A cluster of real processes under load: it grows, its members are replaced, lose their disks, are restarted, stay away
# until they need a snapshot, are cut off from each other, reach their quota and are removed; the history must be
# linearizable. Members get network namespaces of their own where that is permitted; otherwise nothing is cut, and the
# output says so. ETCD names etcd's binary: it goes through the same as the measure, and a cluster is moved from it to
# Quorate and back. SEED sets the load. QUORATE_BIN names a directory of built binaries.
#
# A second cluster has its files damaged, and must repair itself.
#
# Then clusters of etcd 3.5, 3.6 and 3.7 follow the plan that `quoratectl check migration` prints, there and back. These
# etcds are built with Go; without it the output says that this is skipped.
set -euo pipefail
cd "$(dirname "$0")/.."

[ -n "${QUORATE_BIN:-}" ] || cargo build --release --quiet --bin quorate --bin quorate-bench --bin quoratectl
bin=${QUORATE_BIN:-target/release}
server=$bin/quorate
"$bin/quorate-bench" lifecycle --server "$server" --seed "${SEED:-1}" ${ETCD:+--beside "$ETCD"}
"$bin/quorate-bench" repair --server "$server" --seed "${SEED:-1}"
if [ -n "${ETCD:-}" ]; then
    "$bin/quorate-bench" migrate --server "$server" --etcd "$ETCD" --seed "${SEED:-1}"
fi
if ! command -v go >/dev/null; then
    echo "skipped: plans for etcd 3.5, 3.6 and 3.7, which Go builds"
    exit
fi
between=$(ci/etcd.sh 3.6.17) || {
    echo "skipped: plans for etcd 3.5, 3.6 and 3.7, whose modules cannot be had here"
    exit
}
for version in 3.5.36 3.6.17 3.7.4; do
    echo "etcd $version by the plan of quoratectl check migration"
    etcd=$(ci/etcd.sh "$version")
    "$bin/quorate-bench" migrate --server "$server" --etcd "$etcd" --plan "$bin/quoratectl" \
        --program "etcd-3.6=$between" --seed "${SEED:-1}"
done
