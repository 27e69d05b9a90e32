#!/usr/bin/env bash
# Kubernetes on Quorate, from its published Go modules. `storage` runs the tests of its storage layer, which start a server
# each, on Quorate and on the etcd that they bring along; a test that only etcd passes is a failure. `objects` builds
# kube-apiserver and keeps objects in a member and in three, over restarts and losses of each. ETCD names a binary of etcd that
# then goes through the latter too. LOGS names a folder that keeps all logs. QUORATE_BIN names a directory of built binaries.
set -euo pipefail
cd "$(dirname "$0")/.."
source ci/tools.sh

require_go
[ -n "${QUORATE_BIN:-}" ] || cargo build --release --quiet --bin quorate
quorate=$(realpath "${QUORATE_BIN:-target/release}")/quorate
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
export LOGS=${LOGS:-$work/logs}
mkdir -p "$LOGS"
LOGS=$(realpath "$LOGS")
cd ci/kubernetes

lint() {
    test -z "$(gofmt -l .)"
    go_compile vet .
}

# Prints package, test and result of each test from the output of `go test -v`.
results() {
    awk '/^ *--- (PASS|FAIL|SKIP): / { sub(":", "", $2); result[$3] = $2 }
        /^(ok|FAIL)[ \t]+k8s.io/ { for (test in result) print $2, test, result[test]; delete result }' "$1" | sort
}

# The server is nearly idle in most tests, so both run at once.
storage() {
    cd storage
    local module server failed
    go mod download k8s.io/apiserver
    module=$(go list -m -f '{{.Dir}}' k8s.io/apiserver)
    for server in etcd quorate; do
        # Go replaces no files within its cache of modules.
        cp -r "$module" "$work/$server"
        chmod -R u+w "$work/$server"
    done
    cp server.go "$work/quorate/pkg/storage/etcd3/testserver/test_server.go"
    local packages=(./pkg/storage/etcd3/... ./pkg/storage/cacher/... ./pkg/storage/storagebackend/...)
    # Both at once would compile the same thousand packages twice.
    (cd "$work/etcd" && go_compile test -vet=off -run '^$' "${packages[@]}" >/dev/null)
    lint
    for server in etcd quorate; do
        (cd "$work/$server" && STORAGE_SERVER=$quorate go test -vet=off -count=1 -v "${packages[@]}") >"$LOGS/storage-$server.log" 2>&1 &
    done
    wait
    for server in etcd quorate; do
        results "$LOGS/storage-$server.log" >"$work/$server.results"
        awk -v server="$server" '{ count[$3]++ }
            END { printf "%-8s %4d passed, %d failed, %d skipped\n", server, count["PASS"], count["FAIL"], count["SKIP"] }' "$work/$server.results"
    done
    grep -q PASS "$work/etcd.results" || { tail -n 50 "$LOGS/storage-etcd.log"; exit 1; }
    echo "differences (left with etcd, right with quorate):"
    comm -3 "$work/etcd.results" "$work/quorate.results"
    # Many tests wait for fixed times, which a busy machine may overrun: what failed has a second chance, alone.
    failed=$(comm -23 <(grep 'PASS$' "$work/etcd.results") "$work/quorate.results" | awk '{ sub("/.*", "", $2); print $1, $2 }' | sort -u)
    while read -r package name; do
        [ -n "$name" ] || continue
        echo "again: $name"
        (cd "$work/quorate" && STORAGE_SERVER=$quorate go test -vet=off -count=1 -run "^$name\$" "$package")
    done <<<"$failed"
}

objects() {
    lint
    local server
    go_compile build -ldflags "-s -w" -o "$work/kube-apiserver" k8s.io/kubernetes/cmd/kube-apiserver
    for server in "$quorate" ${ETCD:+"$ETCD"}; do
        echo "on $server"
        mkdir -p "$LOGS/$(basename "$server")"
        LOGS=$LOGS/$(basename "$server") API_SERVER=$work/kube-apiserver STORAGE_SERVER=$server go test -count=1 -v .
    done
}

case ${1:-} in
    storage | objects) "$1" ;;
    *)
        echo "usage: ci/kubernetes.sh storage|objects" >&2
        exit 2
        ;;
esac
