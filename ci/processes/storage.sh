#!/usr/bin/env bash
# The storage tests on ext4, tmpfs and overlayfs, then members on mount points and under a btrfs quota.
# Run it after `cargo test-slow`, whose binaries it reuses. Mounts are made in a private namespace.
set -euo pipefail
cd "$(dirname "$0")/../.."
source ci/lib/tools.sh

binaries=${QUORATE_BIN:-${CARGO_TARGET_DIR:-target}/debug}

if [ "${1:-}" != --inside ]; then
    private=(unshare --mount)
    "${private[@]}" true 2>/dev/null || private+=(--user --map-root-user)
    "${private[@]}" mount -t tmpfs tmpfs /tmp 2>/dev/null || skip "no file system can be mounted here"
    debian_tool mkfs.btrfs btrfs-progs
    unit_tests=$(test_binary server/src/lib.rs --lib)
    member_tests=$(test_binary server/tests/members/main.rs --test slow_members)
    scratch=$(mktemp -d)
    trap 'rm -rf "$scratch"' EXIT
    "${private[@]}" ci/processes/storage.sh --inside "$scratch" "$unit_tests" "$member_tests"
    exit
fi

scratch=$2 unit_tests=$3 member_tests=$4 member=
trap '[ -z "$member" ] || kill -9 "$member"' EXIT
port=$((20000 + RANDOM % 10000))
client=http://127.0.0.1:$port peer=http://127.0.0.1:$((port + 1))

tmpfs() { # directory size
    mkdir -p "$1"
    mount -t tmpfs -o "size=$2" tmpfs "$1"
}

mount_ext4() {
    [ "$(findmnt --noheadings --output FSTYPE --target "$1" | tail -1)" != ext4 ] || return 0
    truncate --size 2G "$1.img" && mkfs.ext4 -q "$1.img" && mount -o loop "$1.img" "$1"
}

mount_tmpfs() { tmpfs "$1" 2g; }

mount_overlayfs() {
    # The layers are on tmpfs, because the scratch directory may be on overlayfs itself.
    tmpfs "$1.layers" 2g && mkdir "$1.layers"/{lower,upper,work} &&
        mount -t overlay -o "lowerdir=$1.layers/lower,upperdir=$1.layers/upper,workdir=$1.layers/work" overlay "$1"
}

start() { # flags
    : >"$scratch/log"
    "$binaries/quorate" "$@" --listen-client-urls "$client" --advertise-client-urls "$client" \
        --listen-peer-urls "$peer" >>"$scratch/log" 2>&1 &
    member=$!
    await "the member did not start" grep -q "ready to serve client requests" "$scratch/log"
}

await() { # failure command
    for _ in $(seq 1200); do
        ! "${@:2}" || return 0
        kill -0 "$member" 2>/dev/null || break
        sleep 0.1
    done
    fail "$1"
}

stop() { # signal
    kill "$1" "$member"
    wait "$member" 2>/dev/null || [ "$1" = -KILL ]
    member=
}

fail() {
    tail -5 "$scratch/log"
    echo "failed: $1"
    exit 1
}

ctl() { "$binaries/quoratectl" --endpoints "$client" --command-timeout 60s "$@"; }

survives_a_crash() { # flags
    start "$@"
    ctl put key value >/dev/null
    ctl defrag >/dev/null
    stop -KILL
    start "$@"
    [ "$(ctl get key --print-value-only)" = value ] || fail "a write was lost with $*"
    stop -TERM
}

mount_points() {
    local root=$scratch/mounts
    tmpfs "$root" 1m
    for directory in data wal other/member/wal other/member/snap; do
        tmpfs "$root/$directory" 200m
        mkdir "$root/$directory/lost+found"
    done
    mount -o remount,bind,ro "$root"
    survives_a_crash --data-dir "$root/data" --wal-dir "$root/wal"
    survives_a_crash --data-dir "$root/other"
    [ "$(find "$root" -name lost+found | wc -l)" = 4 ] || fail "lost+found was removed"
    umount --recursive "$root"
}

mount_btrfs() { truncate --size 2G "$1.img" && mkfs.btrfs -q "$1.img" >/dev/null && mount -o loop "$1.img" "$1"; }

fill() { # prefix
    for number in $(seq 300); do
        head -c 1000000 /dev/urandom | ctl put "$1/$number" || return 0
    done
}

# statfs does not report this quota, and a WAL segment on btrfs reserves no space.
btrfs_quota() {
    local volume=$scratch/btrfs/own writers=()
    btrfs -q quota enable "$scratch/btrfs"
    btrfs -q subvolume create "$volume"
    btrfs -q qgroup limit 200M "$volume"
    start --data-dir "$volume/data"
    for writer in 1 2 3 4; do
        fill "$writer" >/dev/null 2>"$scratch/errors-$writer" &
        writers+=("$!")
    done
    wait "${writers[@]}"
    grep -q "database space exceeded" "$scratch"/errors-* || fail "no put was rejected for space"
    ! grep "Disk quota exceeded" "$scratch/log" || fail "the member found the quota too late"
    ctl del 1/ --prefix >/dev/null || fail "a full member does not delete"
    stop -TERM
}

for kind in ext4 tmpfs overlayfs; do
    echo "the storage tests on $kind"
    mkdir "$scratch/$kind"
    if ! "mount_$kind" "$scratch/$kind" 2>"$scratch/log"; then
        report_skip "$kind cannot be mounted here: $(head -1 "$scratch/log")"
        continue
    fi
    TMPDIR=$scratch/$kind "$unit_tests" --quiet disk:: driver:: services::handlers::snapshot_writer::
    TMPDIR=$scratch/$kind "$member_tests" --quiet directories:: slow_readers::
done
echo "directories that are mount points"
mount_points
echo "a btrfs quota"
mkdir "$scratch/btrfs"
if mount_btrfs "$scratch/btrfs" 2>"$scratch/log"; then
    btrfs_quota
else
    report_skip "btrfs cannot be mounted here"
fi
