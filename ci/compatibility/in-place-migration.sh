#!/usr/bin/env bash
# In-place migration from real etcd 3.4 and 3.5, after member additions, promotions, URL updates, removals,
# restores and --force-new-cluster. Quorate must run with exactly the members that etcd listed, and a
# member of a larger cluster must not accept a write alone.
#
# ETCD_3_4 and ETCD_3_5 name directories with etcd and etcdctl (and etcdutl for 3.5). If neither is
# set, both versions are installed. Only 3.5.1 to 3.5.19 lose promotions. QUORATE_BIN names a
# directory of built binaries. Ports from PORT (24100) to PORT + 99 are used. FIXTURES names a
# directory that receives the files for core/tests/data/migration. Arguments restrict the run to
# those histories.
set -euo pipefail
cd "$(dirname "$0")/../.."
source ci/lib/tools.sh

if [ -z "${ETCD_3_4:-}${ETCD_3_5:-}" ]; then
    ETCD_3_4=$(conda_package etcd=3.4.16) || skip "cannot install etcd 3.4; install micromamba or set ETCD_3_4"
    require_go
    etcd=$(ci/etcd.sh 3.5.16 etcdutl)
    ETCD_3_5=${etcd%/*}
fi
require_binaries quorate quoratectl quorateutl
# The histories write a v2 key. etcd does not read this variable.
export QUORATE_V2_DEPRECATION=write-only-skip-check
work=$(mktemp -d)
declare -A pids peer_port
trap 'stop KILL "${!pids[@]}"; rm -rf "$work"' EXIT

fail() {
    echo "FAILED: $history, etcd $version: $*"
    tail -n 4 "$work"/*.log | cut -c1-600
    exit 1
}

client_url() { echo "http://127.0.0.1:$((${PORT:-24100} + $1))"; }
peer_url() { echo "http://127.0.0.1:$((${PORT:-24100} + ${peer_port[$1]:-$((10 + $1))}))"; }
ctl() { "$bin/quoratectl" --endpoints "$(client_url "$1")" --command-timeout 3s "${@:2}" 2>>"$work/ctl.log"; }
members() { ctl "$1" member list --consistency s | sort; }
id_of() { members "$1" | grep "$(peer_url "$2")," | cut -d, -f1; }
cluster_of() { for n in "$@"; do echo "n$n=$(peer_url "$n")"; done | paste -sd,; }

retry() {
    local end=$((SECONDS + 60))
    until "$@" >/dev/null; do
        [ $SECONDS -lt $end ] || fail "timed out: $*"
        sleep 0.2
    done
}

# start SERVER NUMBER [FLAG...]
start() {
    "$1" --name "n$2" --data-dir "$work/data/n$2" --strict-reconfig-check=false --snapshot-count "$snapshot_count" \
        --listen-client-urls "$(client_url "$2")" --advertise-client-urls "$(client_url "$2")" \
        --listen-peer-urls "$(peer_url "$2")" --initial-advertise-peer-urls "$(peer_url "$2")" \
        "${@:3}" >>"$work/n$2.log" 2>&1 &
    pids[$2]=$!
}

# stop SIGNAL NUMBER...
stop() {
    local n
    for n in "${@:2}"; do
        kill "-$1" "${pids[$n]}" 2>/dev/null || true
        wait "${pids[$n]}" 2>/dev/null || true
        unset "pids[$n]"
    done
}

start_all() {
    local n
    for n in "${voters[@]}"; do start "$1" "$n"; done
    for n in "${voters[@]}"; do retry ctl "$n" put "started/$n" yes; done
}

# join SERVER NUMBER: adds a learner and promotes it.
join() {
    retry ctl 1 member add "n$2" --learner --peer-urls "$(peer_url "$2")"
    # etcd logs this second learner, and then rejects it.
    ctl 1 member add n9 --learner --peer-urls "$(peer_url 9)" >/dev/null && fail "a second learner was accepted"
    voters+=("$2")
    start "$1" "$2" --initial-cluster-state existing --initial-cluster "$(cluster_of "${voters[@]}")"
    retry ctl "$2" get --consistency s key
    retry ctl 1 member promote "$(id_of 1 "$2")"
    retry ctl "$2" put "joined/$2" yes
}

# The histories. Each leaves the members in `voters` running etcd.

promoted() {
    voters=(1)
    start "$etcd/etcd" 1 --initial-cluster "$(cluster_of 1)" --enable-v2
    retry ctl 1 put key value
    retry curl -fs -XPUT "$(client_url 1)/v2/keys/flannel/config" -d value=v2
    for n in 2 3 4; do join "$etcd/etcd" "$n"; done
    retry ctl 1 member remove "$(id_of 1 4)"
    stop KILL 4
    voters=(1 2 3)
    local id
    id=$(id_of 1 3)
    peer_port[3]=23
    retry ctl 1 member update "$id" --peer-urls "$(peer_url 3)"
    stop TERM 3
    start "$etcd/etcd" 3
    retry ctl 3 put moved yes
}

snapshotted() {
    snapshot_count=7
    promoted
}

restored() {
    promoted
    retry ctl 1 snapshot save "$work/backup.db"
    stop KILL 1 2 3
    rm -rf "$work/data"
    voters=(1 2)
    local tool=$etcd/etcdutl n
    [ -x "$tool" ] || tool=$etcd/etcdctl
    for n in 1 2; do
        "$tool" snapshot restore "$work/backup.db" --data-dir "$work/data/n$n" --name "n$n" \
            --initial-cluster "$(cluster_of 1 2)" --initial-cluster-token restored \
            --initial-advertise-peer-urls "$(peer_url "$n")" >>"$work/restore.log" 2>&1
    done
    start_all "$etcd/etcd"
    join "$etcd/etcd" 3
}

forced() {
    snapshotted
    stop KILL 1 2 3
    rm -rf "$work"/data/n[234]
    voters=(1)
    start "$etcd/etcd" 1 --force-new-cluster
    retry ctl 1 put forced yes
    for n in 5 6; do join "$etcd/etcd" "$n"; done
}

# Restored by 3.4, which leaves the old members in the bucket, and then upgraded.
upgraded() {
    etcd=$ETCD_3_4 restored
    stop TERM 1 2 3
    start_all "$etcd/etcd"
}

has_expected_members() { [ "$(members "$1")" = "$expected" ]; }

revision() { ctl "$1" get key -w fields | grep '"Revision"'; }

check_cluster() {
    local n
    for n in "${voters[@]}"; do
        retry has_expected_members "$n"
        retry ctl "$n" get key
        [ "$(ctl "$n" get key --print-value-only)" = value ] || fail "$1: n$n lost a key"
        [ "$(revision "$n")" = "$(revision 1)" ] || fail "$1: n$n and n1 have different revisions"
    done
    local leaders
    leaders=$(for n in "${voters[@]}"; do ctl "$n" endpoint status | grep -c ', true, false, ' || true; done | grep -c 1)
    [ "$leaders" = 1 ] || fail "$1: $leaders leaders"
    echo "ok: $history, etcd $version: $1"
}

reset_data() {
    stop KILL "${!pids[@]}"
    rm -rf "$work/data"
    cp -a --sparse=always "$work/original" "$work/data"
}

checksums() { (cd "$1" && find . -type f -exec cksum {} + | sort); }

save_fixture() {
    local from=$work/original/n1/member to=$FIXTURES/$version-$history snap
    mkdir -p "$to"
    # The rest of both files is preallocated zeros.
    head -c 131072 "$from/snap/db" | gzip -9n >"$to/db.gz"
    head -c 65536 "$from"/wal/*.wal | gzip -9n >"$to/wal.gz"
    snap=$(find "$from/snap" -name '*.snap' | sort | tail -n 1)
    [ -z "$snap" ] || gzip -9n <"$snap" >"$to/snap.gz"
    echo "$expected" >"$to/members.txt"
}

migrate() {
    local n
    # etcd 3.4 logs this probe as a v2 request.
    retry curl -fs "$(client_url 1)/health"
    expected=$(members 1)
    stop TERM 1
    stop KILL "${!pids[@]}"
    cp -a --sparse=always "$work/data" "$work/original"
    [ -z "${FIXTURES:-}" ] || save_fixture

    if [ "$history" = promoted ] || [ "$history" = snapshotted ]; then
        QUORATE_V2_DEPRECATION=write-only start "$bin/quorate" 1
        retry grep -q 'custom content in v2store: /flannel' "$work/n1.log"
        stop KILL 1
        [ "$(checksums "$work/data")" = "$(checksums "$work/original")" ] || fail "a refused start changed the files"
    fi

    start "$bin/quorate" 1
    retry grep -q 'recovering from the WAL' "$work/n1.log"
    ctl 1 put alone yes >/dev/null && fail "split brain: one of ${#voters[@]} voters accepted a write"
    stop KILL 1
    start_all "$bin/quorate"
    check_cluster "all members at once"
    stop KILL "${voters[@]}"
    start_all "$bin/quorate"
    check_cluster "restart"

    reset_data
    start_all "$etcd/etcd"
    for n in "${voters[@]}"; do
        stop TERM "$n"
        start "$bin/quorate" "$n"
        retry ctl "$n" put "rolled/$n" yes
        retry curl -fs "$(client_url "${voters[-1]}")/health"
        check_cluster "rolling, n$n"
    done

    # After a restore the leader's log starts at a snapshot, so a new member receives etcd's db file.
    local before=$expected
    if [ "$history" = restored ] || [ "$history" = upgraded ]; then
        reset_data
        start_all "$etcd/etcd"
        join "$bin/quorate" 7
        expected=$(members 1)
        stop KILL 7
        start "$bin/quorate" 7
        check_cluster "a new member joins etcd"
        unset 'voters[-1]'
        expected=$before
    fi

    reset_data
    start "$bin/quorate" 1 --force-new-cluster
    retry ctl 1 put forced yes
    [ "$(members 1)" = "$(grep ', n1,' <<<"$expected")" ] || fail "--force-new-cluster: $(members 1)"
    echo "ok: $history, etcd $version: --force-new-cluster"

    reset_data
    "$bin/quorateutl" recover --data-dir "$work/data/n1" --yes >>"$work/recover.log" 2>&1 || fail "recover"
    echo "ok: $history, etcd $version: recover"

    if [ "$version" = 3.5 ]; then
        reset_data
        "$bin/quorateutl" migrate --data-dir "$work/data/n1" --target-version 3.6 >>"$work/migrate.log" 2>&1 || fail "migrate"
        start_all "$bin/quorate"
        check_cluster "quorateutl migrate"
    elif [ "$history" != promoted ]; then
        # A WAL of 3.4 has no configuration in its snapshot records.
        reset_data
        rm "$work"/data/n1/member/snap/*.snap
        before=$(checksums "$work/data/n1")
        start "$bin/quorate" 1
        retry grep -q 'cannot determine the membership' "$work/n1.log"
        stop KILL 1
        [ "$(checksums "$work/data/n1")" = "$before" ] || fail "a refused start changed the data directory"
        echo "ok: $history, etcd $version: refused without .snap files"
    fi
}

# The cluster version stays 3.0 until every initial member has run, so it does not show that the others are etcd 3.4.
start_late_member() {
    local n history="late member" version=3.4 snapshot_count=100000
    voters=(1 2 3)
    for n in 1 2; do start "$ETCD_3_4/etcd" "$n" --initial-cluster "$(cluster_of 1 2 3)"; done
    retry ctl 1 put key value
    start "$bin/quorate" 3 --initial-cluster "$(cluster_of 1 2 3)"
    for n in "${voters[@]}"; do retry ctl "$n" put "started/$n" yes; done
    expected=$(members 3)
    check_cluster "Quorate starts as the last initial member"
}

# Neither a new member nor a command may commit a request that etcd 3.4 cannot apply.
mix_with_3_4() {
    local n history="mixed cluster" version=3.4 snapshot_count=100000
    stop KILL "${!pids[@]}"
    rm -rf "${work:?}"/*
    voters=(1 2 3)
    for n in 1 2 3; do start "$ETCD_3_4/etcd" "$n" --initial-cluster "$(cluster_of 1 2 3)"; done
    retry ctl 1 put key value
    for n in 1 2 3; do retry grep -q 'enabled capabilities for version 3.4' "$work/n$n.log"; done
    local servers=([1]="$bin/quorate" [2]="$ETCD_3_5/etcd")
    for n in 1 2; do
        stop TERM "$n"
        start "${servers[n]}" "$n"
        retry ctl "$n" put "rolled/$n" yes
    done
    expected=$(members 1)
    ctl 1 auth status | grep 'Status: false' >/dev/null || fail "auth status"
    ctl 2 check migration >"$work/check.log" || true
    grep -q '^3 member(s)' "$work/check.log" || fail "check migration printed no report"
    check_cluster "auth status and check migration"

    # The new member never hears from 3.4.
    stop TERM 3
    join "$bin/quorate" 4
    start "$ETCD_3_4/etcd" 3
    expected=$(members 4)
    check_cluster "a new member joins while etcd is down"
}

if [ $# = 0 ] && [ -n "${ETCD_3_4:-}" ]; then
    start_late_member
    [ -z "${ETCD_3_5:-}" ] || mix_with_3_4
fi

histories=("$@")
[ $# -gt 0 ] || histories=(promoted snapshotted restored forced upgraded)
for version in 3.4 3.5; do
    variable=ETCD_${version/./_}
    etcd=${!variable:-}
    if [ -z "$etcd" ]; then
        report_skip "etcd $version is missing; set $variable"
        continue
    fi
    for history in "${histories[@]}"; do
        if [ "$history" = upgraded ] && { [ "$version" = 3.4 ] || [ -z "${ETCD_3_4:-}" ]; }; then
            continue
        fi
        stop KILL "${!pids[@]}"
        rm -rf "${work:?}"/*
        peer_port=()
        snapshot_count=100000
        "$history"
        migrate
    done
done
