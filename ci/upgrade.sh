#!/usr/bin/env bash
# Rolling upgrade from the released server and rollback to it, on real processes under faults.
# RELEASED names the released binary; by default it is built from the Git history. QUORATE_BIN names a directory of built
# binaries. Without network namespaces, or without both RELEASED and the history, the script says so and runs nothing.
set -euo pipefail
cd "$(dirname "$0")/.."

release=d44223abc297c97c10330005065ac43456d49e86
if ! unshare --net --mount true 2>/dev/null && ! unshare --map-root-user --net --mount true; then
    echo "skipped: no upgrade was tested, because real members need network namespaces, which are not permitted here"
    exit
fi
if [ -z "${RELEASED:-}" ] && ! git cat-file -e "$release^{commit}" 2>/dev/null; then
    echo "skipped: no upgrade was tested, because this checkout lacks the released commit ${release:0:7}."
    echo "Fetch the full Git history, or set RELEASED to the path of the released binary."
    exit
fi
released=${RELEASED:-$(ci/released.sh "$release")}

[ -n "${QUORATE_BIN:-}" ] || cargo build --release --quiet --bin quorate --bin quorate-sim --bin quorate-sim-real
bin=${QUORATE_BIN:-${CARGO_TARGET_DIR:-target}/release}
# An even seed sends a snapshot from the released server to the current one, and an odd seed the reverse.
"$bin/quorate-sim" run --real upgrade-faults --seeds "${SEEDS:-0..2}" --jobs "$(nproc)" \
    --binary "$bin/quorate" --upgrade-from "$released"
