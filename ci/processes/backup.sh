#!/usr/bin/env bash
# Tests automatic backups on a full disk and with a mock metadata service, and runs their slow tests against a real S3
# server (versitygw). Needs Go, and mount and network namespaces. QUORATE_BIN names a directory of built binaries.
set -euo pipefail
cd "$(dirname "$0")/../.."
source ci/lib/tools.sh

target=$(realpath --canonicalize-missing "${CARGO_TARGET_DIR:-target}")
binaries=${QUORATE_BIN:-$target/debug}

full_disk() { # in a name space of its own, where disks can be mounted
    local place=$1/place url=http://127.0.0.1:$2 peer=http://127.0.0.1:$3
    mkdir "$place"
    mount -t tmpfs -o size=300k tmpfs "$place"
    "$binaries/quorate" --data-dir "$1/data" --backup-dir "$place" \
        --listen-client-urls "$url" --advertise-client-urls "$url" \
        --listen-peer-urls "$peer" --initial-advertise-peer-urls "$peer" --initial-cluster "default=$peer" \
        >"$1/log" 2>&1 &
    member=$!
    trap 'kill $member 2>/dev/null || true' EXIT
    await "$1/log" "uploaded a full snapshot to the backup target"
    value=$(head -c 100000 /dev/urandom | base64 -w 0)
    for key in 1 2 3 4 5; do
        printf %s "$value" | "$binaries/quoratectl" --endpoints "$url" put "key$key"
    done
    await "$1/log" "No space left on device"
    printf %s "$value" | "$binaries/quoratectl" --endpoints "$url" put key6
    mount -o remount,size=10m "$place"
    await "$1/log" "backup uploads are succeeding again"
    kill "$member"
    wait "$member" || true
    "$binaries/quorateutl" backup verify "$place" | tee "$1/verified"
    grep -q "Contents: 6 keys" "$1/verified"
}

await() { # file text
    for _ in $(seq 300); do
        ! grep -q "$2" "$1" || return 0
        sleep 0.1
    done
    echo "no line with \"$2\":" >&2
    cat "$1" >&2
    return 1
}

if [ "${1:-}" = --full-disk ]; then
    shift
    full_disk "$@"
    exit
fi

[ -n "${QUORATE_BIN:-}" ] || cargo build --quiet --bin quorate --bin quorateutl --bin quoratectl
directory=$(mktemp -d)
trap 'kill $(jobs -p) 2>/dev/null || true; wait; rm -rf "$directory"' EXIT
port=$((20000 + RANDOM % 10000))

echo "a full disk"
if unshare --user --map-root-user --mount mount -t tmpfs tmpfs "$directory" 2>/dev/null; then
    unshare --user --map-root-user --mount "$0" --full-disk "$directory" $((port + 1)) $((port + 2))
else
    report_skip "the full-disk test cannot mount a file system here"
fi

echo "metadata services"
if has_network_namespaces; then
    cargo test --quiet --lib storage::bucket::tests::metadata -- --ignored
else
    report_skip "the tests of metadata services cannot create a network namespace here"
fi

require_go
if [ ! -x "$target/tools/versitygw" ]; then
    GOBIN=$target/tools go_compile install github.com/versity/versitygw/cmd/versitygw@v1.8.0
fi
mkdir -p "$directory/s3/backups"
export AWS_ACCESS_KEY_ID=backup AWS_SECRET_ACCESS_KEY=of-a-test AWS_EC2_METADATA_DISABLED=true
export AWS_ENDPOINT_URL=http://127.0.0.1:$port
"$target/tools/versitygw" --quiet --port "127.0.0.1:$port" --access "$AWS_ACCESS_KEY_ID" --secret "$AWS_SECRET_ACCESS_KEY" \
    posix "$directory/s3" >"$directory/s3.log" 2>&1 &
server=$!
until (exec 3<>"/dev/tcp/127.0.0.1/$port") 2>/dev/null; do
    kill -0 "$server" || { cat "$directory/s3.log"; exit 1; }
    sleep 0.1
done

echo "S3"
# Without naming the package, whose dependencies would be built anew with fewer features.
QUORATE_TEST_BUCKET=$directory/s3/backups cargo test --quiet --test slow_members automatic
refused=$(AWS_SECRET_ACCESS_KEY=wrong "$binaries/quorateutl" backup list s3://backups/none 2>&1 || true)
grep SignatureDoesNotMatch <<<"$refused"
