#!/usr/bin/env bash
# Compares Quorate with a real etcd. The arguments select parts; by default, all of them run.
#
#   differential   sends OPERATIONS random operations to both, and compares the responses
#   encodings      sends REQUESTS unusually encoded requests to both, and to a mixed cluster
#   benchmarks     runs short versions of the sustained, Go client, overload, Kubernetes and scaling benchmarks;
#                  fails if the overload or Kubernetes results contradict the README
#   availability   fails unless a hung disk or a cut link costs less than half as many requests as on etcd
#
# SEED selects the requests. ETCD names etcd's binary, which is otherwise built. QUORATE_BIN names
# a directory of built binaries.
set -euo pipefail
cd "$(dirname "$0")/.."
source ci/lib/tools.sh

require_etcd
require_binaries quorate quorate-bench

start() { # name binary client-port peer-port
    local log=$directory/$1.log deadline=$((SECONDS + 60))
    "$2" --name "$1" --data-dir "$directory/$1" \
        --listen-client-urls "http://127.0.0.1:$3" --advertise-client-urls "http://127.0.0.1:$3" \
        --listen-peer-urls "http://127.0.0.1:$4" --initial-advertise-peer-urls "http://127.0.0.1:$4" \
        --initial-cluster "$1=http://127.0.0.1:$4" >"$log" 2>&1 &
    until grep -qs "ready to serve client requests" "$log"; do
        if ! kill -0 $! || [ "$SECONDS" -ge "$deadline" ]; then
            cat "$log"
            echo "$2 did not start" >&2
            exit 1
        fi
        sleep 0.1
    done
}

differential() (
    directory=$(mktemp -d)
    trap 'kill $(jobs -p) 2>/dev/null || true; wait; rm -rf "$directory"' EXIT
    start ours "$bin/quorate" 32379 32380
    start etcd "$ETCD" 32479 32480
    "$bin/quorate-bench" differential --ours 127.0.0.1:32379 --etcd 127.0.0.1:32479 \
        --operations "${OPERATIONS:-200000}" --seed "${SEED:-1}"
)

encodings() {
    for members in "" "--members=3"; do
        "$bin/quorate-bench" encodings --etcd "$ETCD" --server "$bin/quorate" ${members:+"$members"} \
            --requests "${REQUESTS:-20000}" --seed "${SEED:-1}"
    done
}

benchmarks() {
    local output go_client
    go_client=$(realpath --canonicalize-missing "${CARGO_TARGET_DIR:-target}/go-client/3.7")
    output=$("$bin/quorate-bench" compare --ours "$bin/quorate" --etcd "$ETCD" --sustained --members 3 \
        --keys 1000 --seconds 2 --rounds 1 2>&1) || { echo "$output" && return 1; }
    grep 'compacted to revision [1-9]' <<<"$output"
    require_go
    (cd e2e/bench/go-client && go_compile build -buildvcs=false -o "$go_client" .)
    "$bin/quorate-bench" compare --ours "$bin/quorate" --etcd "$ETCD" --go-client "$go_client" --members 3 \
        --mutual-tls --seconds 1 --rounds 1
    "$bin/quorate-bench" availability --ours "$bin/quorate" --etcd "$ETCD" --overload --rounds 3 --check
    "$bin/quorate-bench" kubernetes --ours "$bin/quorate" --etcd "$ETCD" --go-client "$go_client" \
        --nodes 2000 --seconds 20 --compaction-seconds 5 --check
    output=$("$bin/quorate-bench" scaling --ours "$bin/quorate" --etcd "$ETCD" --scale 0.01 2>&1) ||
        { echo "$output" && return 1; }
    echo "$output"
    # At this scale, a case that times out is waiting for something that never happens.
    ! grep '^quorate, .*timed out' <<<"$output"
}

availability() {
    require_network_namespaces
    debian_tool ip iproute2
    debian_tool strace strace
    # In 12 s, a cut link costs Quorate a quarter of the requests that it costs etcd.
    "$bin/quorate-bench" availability --ours "$bin/quorate" --etcd "$ETCD" \
        --only leader-disk-hung,follower-disk-hung,one-link-cut --seconds 12 --rounds 1 --check
}

run_parts "differential encodings benchmarks availability" "$@"
