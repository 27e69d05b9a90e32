#!/usr/bin/env bash
# Builds target/trained/quorate: the server, optimized by a profile of quorate-bench's loads (docs/operations.md). It compiles
# the server twice. Needs rustup, which brings the tool that merges profiles.
set -euo pipefail
cd "$(dirname "$0")/.."

target=$(realpath --canonicalize-missing "${CARGO_TARGET_DIR:-target}")
trained=$target/trained
profiles=$trained/profiles
host=$(rustc -vV | sed -n 's/^host: //p')
profdata=$(rustc --print sysroot)/lib/rustlib/$host/bin/llvm-profdata
[ -x "$profdata" ] || rustup component add llvm-tools

# With --target these flags stay away from build scripts and macros.
build() {
    RUSTFLAGS="${RUSTFLAGS:-} $1" cargo build --release --locked --bin quorate --target "$host" --target-dir "$trained"
    cp "$trained/$host/release/quorate" "$2"
}

echo "== the loads"
cargo build --release --locked --bin quorate-bench

echo "== a server that counts"
# Members of the loads are killed, so their counts have to be in files all the time. Profiles of values cannot be.
no_values=-Cllvm-args=-disable-vp
build "-Cprofile-generate -Cllvm-args=-runtime-counter-relocation $no_values" "$trained/counting"

echo "== training"
rm -rf "$profiles"
train() {
    LLVM_PROFILE_FILE=$profiles/%m%c.profraw "$target/release/quorate-bench" "$@" \
        --ours "$trained/counting" --etcd "$trained/counting" --rounds 1 --seconds 1 --output "$profiles" >/dev/null
}
train compare --keys 100000
train compare --keys 50000 --members 3
train kubernetes --only heartbeats,lists,progress,mixture,compaction,fan-out
"$profdata" merge --output "$profiles/merged" "$profiles"/*.profraw

echo "== the server"
# Cargo builds anew for other flags, not for another content of a file.
profile=$profiles/$(sha256sum <"$profiles/merged" | cut -c1-16).profdata
mv "$profiles/merged" "$profile"
build "-Cprofile-use=$profile $no_values" "$trained/quorate"
echo "$trained/quorate"
