#!/usr/bin/env bash
# Tests Kubernetes on Quorate.
#
#   storage      runs the tests of Kubernetes' storage layer; one that passes only on etcd is a failure
#   objects      checks that kube-apiserver's objects survive restarts and failures; also on ETCD, if set
#   undo         deletes a namespace, compacts, and brings its objects back from the backup
#   compare      measures the store under a real control plane, on Quorate and on etcd; fails unless
#                Quorate uses less CPU time and memory
#   life-cycle   takes that control plane through a migration, an upgrade, faults, a restore and a rollback
#
# The last two accept -nodes, -pods and -period. LOGS names a directory that keeps all logs, QUORATE_BIN
# a directory of built binaries, and RELEASED the server to upgrade from.
set -euo pipefail
cd "$(dirname "$0")/.."
source ci/lib/tools.sh

require_go
require_binaries quorate quoratectl quorateutl
quorate=$bin/quorate
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
export LOGS=${LOGS:-$work/logs}
mkdir -p "$LOGS"
LOGS=$(realpath "$LOGS")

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
    cd ci/kubernetes/storage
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
    cd ci/kubernetes
    lint
    local server
    go_compile build -ldflags "-s -w" -o "$work/kube-apiserver" k8s.io/kubernetes/cmd/kube-apiserver
    for server in "$quorate" ${ETCD:+"$ETCD"}; do
        echo "on $server"
        mkdir -p "$LOGS/$(basename "$server")"
        LOGS=$LOGS/$(basename "$server") API_SERVER=$work/kube-apiserver STORAGE_SERVER=$server go test -count=1 -v -run TestObjects .
    done
}

# Sets `kubernetes` to the directory of the control plane's binaries.
require_kubernetes() {
    kubernetes=$(conda_package kubernetes-server=1.34.3) || skip "cannot install Kubernetes; install micromamba"
}

undo() {
    require_kubernetes
    cd ci/kubernetes
    # `objects` runs `go vet` on this package.
    go_compile test -vet=off -c -o "$work/kubernetes.test" .
    API_SERVER=$kubernetes/kube-apiserver CONTROLLER_MANAGER=$kubernetes/kube-controller-manager \
        STORAGE_SERVER=$quorate QUORATECTL=${quorate}ctl QUORATEUTL=${quorate}utl \
        "$work/kubernetes.test" -test.v -test.run TestUndo -wait 3m
}

# control_plane TEST [FLAG...]
control_plane() {
    require_network_namespaces
    require_etcd
    debian_tool ip iproute2
    debian_tool strace strace
    require_kubernetes
    local tools stages isolate=(unshare --net --mount)
    ETCD=$(realpath "$ETCD")
    tools=$(realpath "${CARGO_TARGET_DIR:-target}/tools")
    cd ci/kubernetes
    test -z "$(gofmt -l .)"
    go_compile build -o "$tools/kwok" sigs.k8s.io/kwok/cmd/kwok
    stages=$(go list -m -f '{{.Dir}}' sigs.k8s.io/kwok)/kustomize/stage
    # `objects` runs `go vet` on this package.
    go_compile test -vet=off -c -o "$tools/kubernetes.test" .
    [ "$EUID" = 0 ] || isolate+=(--map-root-user)
    API_SERVER=$kubernetes/kube-apiserver CONTROLLER_MANAGER=$kubernetes/kube-controller-manager \
        SCHEDULER=$kubernetes/kube-scheduler KUBEADM=$kubernetes/kubeadm KWOK=$tools/kwok KWOK_STAGES=$stages \
        QUORATE=$quorate QUORATEUTL=${quorate}utl NSENTER=nsenter STRACE=strace \
        "${isolate[@]}" bash -ec 'mount -t tmpfs tmpfs /run
            ip link set lo up
            echo 1 >/proc/sys/net/ipv4/ip_forward
            exec "$@"' bash "$tools/kubernetes.test" -test.v -test.run "$@"
}

# Reads the output of TestComparison, and fails unless Quorate uses less CPU time and memory than etcd during the
# rollouts. The usual ratios are 0.6 and 0.34, which leaves room for noise.
check_costs() {
    local rollouts measurement ours etcd status=0
    rollouts=$(sed -n '/^| Rollouts |/,$p')
    for measurement in "CPU time per request, ms" "Resident memory, MB"; do
        IFS='| ' read -r ours etcd _ < <(sed -n "s/^| $measurement | //p" <<<"$rollouts") || true
        if [[ ! "$ours $etcd" =~ ^[0-9.]+\ [0-9.]+$ ]]; then
            echo "FAILED: the Rollouts table has no figures for \"$measurement\""
            status=1
        elif awk "BEGIN { exit !($ours < $etcd) }"; then
            echo "PASSED: $measurement must be below etcd's: Quorate $ours, etcd $etcd"
        else
            echo "FAILED: $measurement must be below etcd's: Quorate $ours, etcd $etcd"
            status=1
        fi
    done
    return "$status"
}

test_check_costs() {
    verdict() { # cpu memory
        printf '%s\n' "| Rollouts | Quorate | etcd | Ratio |" \
            "| CPU time per request, ms | $1 | 2.20 | |" \
            "| Resident memory, MB | $2 | 669.00 | |" | check_costs >/dev/null
    }
    if ! verdict 1.35 227.00 || verdict 2.20 227.00 || verdict 1.35 1000.00 || verdict NaN 227.00; then
        echo "check_costs returned a wrong verdict for a sample table" >&2
        return 1
    fi
}

compare() {
    test_check_costs
    control_plane TestComparison "$@" | tee "$LOGS/comparison.log"
    grep -q '^skipped: ' "$LOGS/comparison.log" || check_costs <"$LOGS/comparison.log"
}

life_cycle() {
    [ -n "${RELEASED:-}" ] || require_previous_release
    RELEASED=$(realpath "${RELEASED:-$(ci/lib/released.sh "$PREVIOUS_RELEASE")}")
    OLD_ETCD=$(ci/etcd.sh 3.6.17)
    export RELEASED OLD_ETCD
    control_plane TestLifeCycle "$@"
}

case ${1:-} in
    storage | objects | undo) "$1" ;;
    compare) compare "${@:2}" ;;
    life-cycle) life_cycle "${@:2}" ;;
    *)
        echo "usage: ci/kubernetes.sh storage|objects|undo|compare|life-cycle" >&2
        exit 2
        ;;
esac
